//! The memory budget of a broker whose configuration sets none, and the memory for its state.

use std::path::Path;

/// The budget is one third of the available memory. Buffers and the state machine need the rest.
const BUDGET_FRACTION: u64 = 3;
/// Larger budgets bring no benefit.
const MAX_BUDGET: u64 = 4 << 30;

/// Default budget in bytes, derived from the cgroup limit and the memory of the machine.
pub(crate) fn default_budget() -> u64 {
    budget_within(Path::new("/"))
}

/// Bytes of memory for the state of a broker with the `configured` budget, or with the default one.
pub(crate) fn state_limit(configured: Option<u64>) -> u64 {
    state_limit_within(Path::new("/"), configured)
}

fn budget_within(root: &Path) -> u64 {
    (allowed_within(root) / BUDGET_FRACTION).clamp(super::MIN_BUDGET, MAX_BUDGET)
}

/// The state gets what the budget and as much again for buffers leave, which is usually a third. It never gets more
/// than half, because its size is an estimate, and the allocator keeps some of what is freed.
fn state_limit_within(root: &Path, configured: Option<u64>) -> u64 {
    let budget = configured.unwrap_or_else(|| budget_within(root));
    // A configured budget says how large the process should be, also on a machine that has more.
    let intended = configured.map_or(u64::MAX, |budget| budget.saturating_mul(BUDGET_FRACTION));
    let allowed = allowed_within(root).min(intended);
    allowed.saturating_sub(budget.saturating_mul(2)).clamp(allowed / 4, allowed / 2)
}

/// The lower of the cgroup limit and the memory of the machine.
fn allowed_within(root: &Path) -> u64 {
    let read = |path: &str| std::fs::read_to_string(root.join(path)).ok();
    let limits = ["sys/fs/cgroup/memory.max", "sys/fs/cgroup/memory/memory.limit_in_bytes"];
    // Without a limit, the file contains "max" or a number larger than any machine's memory.
    let limit = limits.iter().filter_map(|path| read(path)?.trim().parse::<u64>().ok()).min();
    let machine = read("proc/meminfo").and_then(|text| mem_total(&text));
    limit.into_iter().chain(machine).min().unwrap_or(MAX_BUDGET)
}

fn mem_total(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_follows_the_lower_of_cgroup_limit_and_machine_memory() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        assert_eq!(budget_within(root.path()), MAX_BUDGET / BUDGET_FRACTION);
        write("proc/meminfo", "MemTotal:        3145728 kB\nMemFree: 1 kB\n");
        assert_eq!(budget_within(root.path()), 1 << 30);
        write("sys/fs/cgroup/memory.max", "max\n");
        assert_eq!(budget_within(root.path()), 1 << 30);
        write("sys/fs/cgroup/memory.max", "805306368\n");
        assert_eq!(budget_within(root.path()), 256 << 20);
        write("sys/fs/cgroup/memory.max", "1000\n");
        assert_eq!(budget_within(root.path()), super::super::MIN_BUDGET);

        write("proc/meminfo", "MemTotal: 67108864 kB\n");
        for (allowed, configured, state) in [
            (768_u64, None, 256_u64),
            (96, None, 24),
            (32_768, None, 16_384),
            (32_768, Some(100_u64), 100),
            (768, Some(512), 192),
        ] {
            write("sys/fs/cgroup/memory.max", &(allowed << 20).to_string());
            assert_eq!(state_limit_within(root.path(), configured.map(|mib| mib << 20)), state << 20);
        }
    }
}
