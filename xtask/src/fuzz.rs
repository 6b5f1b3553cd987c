//! `cargo xtask fuzz`: lets libFuzzer search for inputs that break a decoder.
//!
//! The stable compiler can instrument code for libFuzzer. One program with all targets is built, in a target directory of
//! its own. Interesting inputs are kept for the next run.

pub(crate) mod instrument;
mod keep;
mod outcome;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use mainstay_clusters::Step;

use crate::cargo::cargo;
use crate::e2e;
use outcome::{Failure, Stats};

const PACKAGE: &str = "mainstay-fuzz";
/// Memory that a target may use.
const MEMORY_MIB: u32 = 1024;
/// Memory that a target may reserve, whether it uses it or not. So a decoder fails if it allocates as much as a wrong
/// length says. libFuzzer itself only limits the memory in use.
const RESERVED_BYTES: u64 = 2 << 30;
/// Time limit for one input.
const INPUT_SECONDS: u32 = 30;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Targets to run; by default all
    targets: Vec<String>,
    /// Seconds for each target
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// Keep small inputs that reach new code, for the tests
    #[arg(long)]
    keep: bool,
    /// Run one target with this input only, and show its output
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
}

/// Runs every target for this time.
pub(crate) fn every_target(seconds: u32) -> Result<()> {
    run(&Arguments { targets: Vec::new(), seconds, keep: false, input: None })
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    mainstay_clusters::ensure_fuzz_packages()?;
    let program = Fuzzer::build()?;
    let known = program.targets()?;
    let chosen = match arguments.targets.is_empty() {
        true => known.clone(),
        false => arguments.targets.clone(),
    };
    if let Some(unknown) = chosen.iter().find(|name| !known.contains(name)) {
        bail!("there is no target '{unknown}'; there are: {}", known.join(", "));
    }
    if let Some(input) = &arguments.input {
        let [target] = &chosen[..] else { bail!("`--input` needs the name of exactly one target") };
        return program.run_input(target, input);
    }
    let mut failed = Vec::new();
    for name in &chosen {
        print!("{name:18} ");
        std::io::stdout().flush().context("write to the terminal")?;
        match program.fuzz(name, arguments.seconds)? {
            Ok(stats) => println!("{stats}"),
            Err(failure) => {
                println!("FAILED: {failure}");
                failed.push(name.as_str());
            }
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    if arguments.keep {
        for name in &chosen {
            let (inputs, bytes) = program.keep(name)?;
            println!("{name:18} {inputs} inputs kept for the tests, {bytes} bytes");
        }
    }
    Ok(())
}

/// The instrumented program, and the directory for its files.
struct Fuzzer {
    path: PathBuf,
    folder: PathBuf,
}

impl Fuzzer {
    fn build() -> Result<Self> {
        let step = Step::start("building the fuzz targets", "about 10 minutes the first time");
        let (host, folder) = (host()?, e2e::repository().join("target/fuzz"));
        let mut cargo = cargo();
        instrument::workspace(&mut cargo)?;
        // With an explicit `--target`, cargo compiles build scripts and macros separately, and they are not
        // instrumented.
        let status = cargo
            .args(["build", "--quiet", "--locked", "--profile", "fuzz", "--package", PACKAGE])
            .args(["--features", "libfuzzer", "--target", &host, "--target-dir"])
            .arg(&folder)
            .status()
            .context("start cargo")?;
        ensure!(status.success(), "the fuzz targets do not compile");
        step.done();
        Ok(Self { path: folder.join(host).join("fuzz").join(PACKAGE), folder })
    }

    fn targets(&self) -> Result<Vec<String>> {
        let output = Command::new(&self.path)
            .env("MAINSTAY_FUZZ_LIST", "1")
            .output()
            .context("start the fuzz target")?;
        let names: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
        ensure!(output.status.success() && !names.is_empty(), "the program lists no targets");
        Ok(names)
    }

    fn command(&self, target: &str) -> Command {
        let mut command = Command::new("prlimit");
        command
            .arg(format!("--as={RESERVED_BYTES}"))
            .arg(&self.path)
            .env("MAINSTAY_FUZZ_TARGET", target)
            // Every arena of the allocator reserves memory, and that is limited.
            .env("MALLOC_ARENA_MAX", "2")
            .arg(format!("-timeout={INPUT_SECONDS}"))
            .arg(format!("-rss_limit_mb={MEMORY_MIB}"));
        command
    }

    /// Runs one target for this time.
    fn fuzz(&self, target: &str, seconds: u32) -> Result<Result<Stats, Failure>> {
        let corpus = self.subfolder("corpus")?.join(target);
        let seeds = self.subfolder("seeds")?.join(target);
        let failures = self.subfolder("failures")?;
        // Removes the seeds of earlier versions.
        let _ = fs::remove_dir_all(&seeds);
        for folder in [&corpus, &seeds] {
            create(folder)?;
        }
        let log = self.subfolder("logs")?.join(format!("{target}.log"));
        let written = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        let status = self
            .command(target)
            .env("MAINSTAY_FUZZ_SEEDS", &seeds)
            .arg(format!("-max_total_time={seconds}"))
            .arg(format!("-artifact_prefix={}/{target}-", failures.display()))
            .args(["-reload=0", "-print_final_stats=1"])
            // libFuzzer writes new inputs to the first directory.
            .args([&corpus, &seeds])
            .stdout(written.try_clone().context("share the log")?)
            .stderr(written)
            .status()
            .context("start the fuzz target")?;
        let output = fs::read(&log).with_context(|| format!("read {}", log.display()))?;
        let output = String::from_utf8_lossy(&output);
        Ok(match status.success() {
            true => Ok(Stats::read(&output).with_context(|| format!("no statistics in {}", log.display()))?),
            false => Err(Failure::read(&output, target, status, log)),
        })
    }

    /// Runs one target with one input. The output goes to the terminal.
    fn run_input(&self, target: &str, input: &Path) -> Result<()> {
        ensure!(input.is_file(), "there is no file {}", input.display());
        let status = self.command(target).arg(input).status().context("start the fuzz target")?;
        ensure!(status.success(), "{target} fails with {}", input.display());
        Ok(())
    }

    fn subfolder(&self, name: &str) -> Result<PathBuf> {
        let folder = self.folder.join(name);
        create(&folder)?;
        Ok(folder)
    }
}

fn create(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))
}

fn host() -> Result<String> {
    let output = Command::new("rustc").args(["--version", "--verbose"]).output().context("start rustc")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let host = text.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc does not name its host")?.to_owned())
}
