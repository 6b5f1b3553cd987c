//! Runs every target with inputs that failed once, with its seeds, and with inputs that libFuzzer found. Then it tries
//! a fixed number of mutations of them, the same ones in every run. `MAINSTAY_BASE` chooses other mutations, and
//! `MAINSTAY_FUZZ_SECONDS` goes on for at least this long.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::time::{Duration, Instant};

use mainstay_fuzz::{ALL, FOLDERS, Mutator, Target, failed_once, find, reached};

/// Used without `MAINSTAY_BASE`.
const SEED: u64 = 20_261_126;

macro_rules! targets {
    ($($name:ident: $mutations:expr),* $(,)?) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];

        mod target {
            $(
                #[test]
                fn $name() {
                    super::run_target(stringify!($name), $mutations);
                }
            )*
        }
    };
}

// Each target with its number of mutations, which take about half a second.
targets! {
    record_batch: 50_000,
    log_folder: 500,
    snapshot_files: 4000,
    state_file: 6000,
    log_base: 50_000,
    hard_state: 40_000,
    log_integrity: 40_000,
    membership: 50_000,
    replica_message: 40_000,
    snapshot_transfer: 50_000,
    consensus_core: 20_000,
    command: 50_000,
    commands: 15_000,
    messaging_snapshot: 20_000,
    handles: 30_000,
    names: 40_000,
    grants: 40_000,
    authorization: 30_000,
    tag_filter: 30_000,
    sql_filter: 50_000,
    configuration: 10_000,
    histories: 20_000,
    client_api: 40,
    telemetry: 60,
    internal_port: 80,
    classic_frame: 10_000,
    classic_body: 10_000,
    classic_api: 400,
}

#[test]
fn every_target_is_tested() {
    assert_eq!(NAMES, ALL.iter().map(|target| target.name).collect::<Vec<_>>());
}

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).map_or(otherwise, |text| text.parse().expect("a number"))
}

fn run_target(name: &str, mutations: u64) {
    let target = find(name).expect("a target");
    let (seed, seconds) = (number("MAINSTAY_BASE", SEED), number("MAINSTAY_FUZZ_SECONDS", 0));
    let mut tried = 0;
    for input in failed_once(name).into_iter().chain((target.seeds)()).chain(reached(name)) {
        run(target, &input, seed, tried);
        tried += 1;
    }
    let mut mutator = Mutator::new(seed, [(target.seeds)(), reached(name)].concat());
    let (at_least, end) = (tried + mutations, Instant::now() + Duration::from_secs(seconds));
    while tried < at_least || Instant::now() < end {
        run(target, &mutator.input(), seed, tried);
        tried += 1;
    }
    println!("{name}: {tried} inputs, MAINSTAY_BASE={seed}");
}

/// Runs the target. If it fails, the input is saved, so that it can be added to `tests/failed_once`.
fn run(target: &Target, input: &[u8], seed: u64, number: u64) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (target.run)(input))) {
        let saved = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-{seed}-{number}", target.name));
        fs::write(&saved, input).expect("the input can be saved");
        eprintln!("{}: input {number} of MAINSTAY_BASE={seed} failed: {}", target.name, saved.display());
        resume_unwind(panic);
    }
}

#[test]
fn kept_inputs_belong_to_targets() {
    for folder in FOLDERS {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        for entry in fs::read_dir(folder).expect("the folder") {
            let entry = entry.expect("an entry");
            let name = entry.file_name().into_string().expect("a name");
            assert!(name == "README.md" || find(&name).is_some(), "{name} is not a target");
        }
    }
}
