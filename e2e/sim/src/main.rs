//! Runs simulations. `MAINSTAY_SEED=n` runs one seed and prints every event and log line. `MAINSTAY_SEEDS=n` sets the
//! number of random seeds, and `MAINSTAY_BASE=n` the first of them. The exit code is 1 if a check failed.

use std::process::ExitCode;

use mainstay_sim::{Campaign, RunOptions, run};

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    match text.parse() {
        Ok(number) => Some(number),
        Err(_) => {
            eprintln!("{variable} is not a number: '{text}'");
            std::process::exit(2);
        }
    }
}

fn main() -> ExitCode {
    if let Some(seed) = number("MAINSTAY_SEED") {
        let verbose = std::env::var_os("MAINSTAY_QUIET").is_none();
        if verbose {
            tracing_subscriber::fmt().without_time().with_ansi(false).with_writer(std::io::stderr).init();
        }
        let result = run(seed, RunOptions { verbose, ..RunOptions::default() });
        println!("{result}");
        return if result.violation.is_none() { ExitCode::SUCCESS } else { ExitCode::from(1) };
    }
    let base = number("MAINSTAY_BASE").unwrap_or_else(rand::random);
    let count = number("MAINSTAY_SEEDS").unwrap_or(100);
    println!("seeds {base} to {}", base.wrapping_add(count - 1));
    let campaign = Campaign { base, count, options: RunOptions::default() };
    let summary = campaign.run(|result| {
        if result.violation.is_some() {
            println!("{result}");
        }
    });
    println!("{summary}");
    if summary.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(1) }
}
