//! Runs every target with inputs that failed once, with its seeds, and with inputs that libFuzzer found. Then it tries
//! mutations of them for a second. The random seed is printed. `MAINSTAY_FUZZ_SEED` repeats a run, and
//! `MAINSTAY_FUZZ_SECONDS` makes it longer.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::time::{Duration, Instant};

use mainstay_fuzz::{ALL, FOLDERS, Mutator, Target, failed_once, find, reached};

/// Used without `MAINSTAY_FUZZ_SEED`.
const SEED: u64 = 20_261_126;

macro_rules! targets {
    ($($name:ident),* $(,)?) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];

        mod target {
            $(
                #[test]
                fn $name() {
                    super::run_target(stringify!($name));
                }
            )*
        }
    };
}

targets! {
    record_batch, log_folder, snapshot_files, state_file, log_base, hard_state, log_integrity, membership,
    replica_message, snapshot_transfer, consensus_core, command, commands, messaging_snapshot, handles, names, grants,
    authorization, tag_filter, sql_filter, configuration, histories, client_api, telemetry, internal_port,
    classic_frame, classic_body, classic_api,
}

#[test]
fn every_target_is_tested() {
    assert_eq!(NAMES, ALL.iter().map(|target| target.name).collect::<Vec<_>>());
}

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).map_or(otherwise, |text| text.parse().expect("a number"))
}

fn run_target(name: &str) {
    let target = find(name).expect("a target");
    let (seed, seconds) = (number("MAINSTAY_FUZZ_SEED", SEED), number("MAINSTAY_FUZZ_SECONDS", 1));
    let mut tried = 0;
    for input in failed_once(name).into_iter().chain((target.seeds)()) {
        run(target, &input, seed, tried);
        tried += 1;
    }
    let end = Instant::now() + Duration::from_secs(seconds);
    for input in reached(name) {
        run(target, &input, seed, tried);
        tried += 1;
    }
    let mut mutator = Mutator::new(seed, [(target.seeds)(), reached(name)].concat());
    while Instant::now() < end {
        run(target, &mutator.input(), seed, tried);
        tried += 1;
    }
    println!("{name}: {tried} inputs, MAINSTAY_FUZZ_SEED={seed}");
}

/// Runs the target. If it fails, the input is saved, so that it can be added to `tests/failed_once`.
fn run(target: &Target, input: &[u8], seed: u64, number: u64) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (target.run)(input))) {
        let saved = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-{seed}-{number}", target.name));
        fs::write(&saved, input).expect("the input can be saved");
        eprintln!("{}: input {number} of MAINSTAY_FUZZ_SEED={seed} failed: {}", target.name, saved.display());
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
