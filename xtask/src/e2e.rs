//! `cargo xtask e2e`: runs scenarios on a local Kubernetes.

use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use mainstay_clusters::{Cluster, Options, Provider};
use mainstay_e2e::{Scenario, Verdict, World};

use crate::images::{self, IMAGE_PACKAGES, Programs};
use crate::previous_version::Version;
use crate::tally::Tally;
use crate::{clients, cluster, registry};

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Scenarios to run; by default all
    names: Vec<String>,
    /// How many times to run each
    #[arg(long, default_value_t = 1)]
    repeat: u32,
    /// List the scenarios and stop
    #[arg(long)]
    list: bool,
    /// Use the cluster that runs in the directory, and leave it running
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    location: cluster::Location,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    if arguments.list {
        for scenario in mainstay_e2e::all() {
            println!("{:<24} {}", scenario.name, scenario.description);
        }
        return Ok(());
    }
    let scenarios = chosen(&arguments.names)?;
    let mut tally = Tally::default();
    let run_dir = &arguments.location.run_dir;
    on_cluster(&mut tally, run_dir, arguments.keep, &scenarios, arguments.repeat)?;
    tally.finish()
}

fn chosen(names: &[String]) -> Result<Vec<Scenario>> {
    let all = mainstay_e2e::all();
    for name in names {
        ensure!(all.iter().any(|scenario| scenario.name == name), "there is no scenario {name}; see --list");
    }
    Ok(all
        .iter()
        .filter(|scenario| names.is_empty() || names.iter().any(|name| name == scenario.name))
        .copied()
        .collect())
}

/// Runs the scenarios on a cluster. With `keep`, it uses a running cluster if there is one, and does not stop it.
pub(crate) fn on_cluster(
    tally: &mut Tally,
    run_dir: &Path,
    keep: bool,
    scenarios: &[Scenario],
    repeat: u32,
) -> Result<()> {
    let mut world = world(run_dir, keep, images::build)?;
    let provided = provide_images(&mut world, scenarios);
    if provided.is_ok() {
        for outcome in mainstay_e2e::run(&world, scenarios, repeat) {
            match &outcome.verdict {
                Verdict::Passed => tally.count(outcome.name, None),
                Verdict::Failed(why) => tally.count(outcome.name, Some(why)),
                Verdict::Skipped(why) => tally.skip(outcome.name, why),
            }
            tally.add_time(outcome.name, outcome.took);
        }
    }
    if !keep {
        world.cluster().down()?;
    }
    provided
}

/// Provides the images that only some scenarios need.
fn provide_images(world: &mut World, scenarios: &[Scenario]) -> Result<()> {
    if scenarios.iter().any(Scenario::needs_registry) {
        world.registry = Some(registry::fill_local(&images::build()?)?);
    }
    if !scenarios.iter().any(Scenario::needs_previous_version) {
        return Ok(());
    }
    let missing = "this clone does not have the previous version; get it with `git fetch --unshallow`";
    Version::LowerFeatureLevel.programs(&IMAGE_PACKAGES)?.context(missing)?.load(world.cluster())
}

/// Prepares a cluster with our images, the installed chart and a client. The programs are built while the cluster
/// starts, because both take minutes the first time.
pub(crate) fn world(run_dir: &Path, keep: bool, build: fn() -> Result<Programs>) -> Result<World> {
    // Otherwise the first test client would fail, after minutes.
    mainstay_clusters::require_root()?;
    let running = keep.then(|| mainstay_clusters::attach(run_dir).ok()).flatten();
    let started_here = running.is_none();
    let prepare = || {
        clients::install("python")?;
        build()
    };
    let (cluster, programs) = thread::scope(|scope| {
        let programs = scope.spawn(prepare);
        (running.map_or_else(|| start(run_dir), Ok), programs.join())
    });
    let cluster = cluster?;
    let installed = programs
        .map_err(|_| anyhow!("building the programs panicked"))
        .and_then(|programs| install(cluster, &programs?));
    if installed.is_err() && started_here {
        // Only the first failure is reported.
        let _ = mainstay_clusters::down(run_dir);
    }
    installed
}

fn start(run_dir: &Path) -> Result<Box<dyn Cluster>> {
    let options = Options { run_dir: run_dir.to_owned(), ..Options::default() };
    mainstay_clusters::up(Provider::detect()?, &options)
}

fn install(cluster: Box<dyn Cluster>, programs: &Programs) -> Result<World> {
    programs.load(&*cluster)?;
    let build = programs.operator_build_id()?;
    let (cli, driver) = (programs.path("mainstay")?, programs.path("mainstay-clients")?);
    World::install(cluster, &repository(), cli, driver, &build, &results())
}

pub(crate) fn repository() -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    folder.canonicalize().unwrap_or(folder)
}

/// The directory for histories, logs and diagnoses.
pub(crate) fn results() -> PathBuf {
    mainstay_clusters::work_folder().join("results")
}
