//! The environment of all scenarios: a running cluster with the images and the installed chart.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};
use mainstay_clusters::{Cluster, Step};

use crate::api::Api;
use crate::wait::{first_answer, timeout_option, wait_for};

/// The namespace of the operator.
pub(crate) const SYSTEM: &str = "mainstay-system";
const OPERATORS: &str = "--selector=app.kubernetes.io/name=mainstay-operator";

/// The files of a registry on a loopback address that has our images.
#[derive(Debug, Clone)]
pub struct Registry {
    /// For `docker-registry serve`.
    pub config: PathBuf,
    /// Values for the chart that name the images.
    pub values: PathBuf,
}

/// The cluster under test, with the operator.
#[derive(Debug)]
pub struct World {
    cluster: Box<dyn Cluster>,
    api: Api,
    repository: PathBuf,
    cli: PathBuf,
    driver: PathBuf,
    clients: PathBuf,
    results: PathBuf,
    build: String,
    pub registry: Option<Registry>,
}

impl World {
    /// Installs the chart in a running cluster that has the images. `cli` is the program `mainstay`, and `driver` is
    /// `mainstay-clients`. If `build` differs from the last installation, the operator's pods are replaced. Histories
    /// and diagnostics go to `results`.
    pub fn install(
        cluster: Box<dyn Cluster>,
        repository: &Path,
        cli: &Path,
        driver: &Path,
        build: &str,
        results: &Path,
    ) -> Result<Self> {
        fs::create_dir_all(results).with_context(|| format!("create {}", results.display()))?;
        // Test clients run as another user and write their histories here.
        fs::set_permissions(results, fs::Permissions::from_mode(0o777))?;
        let results = results.canonicalize()?;
        let world = Self {
            api: Api::start(&*cluster, results.join("api.sock"))?,
            cluster,
            repository: repository.to_owned(),
            cli: staged(cli, &results)?,
            driver: staged(driver, &results)?,
            clients: staged(&repository.join("e2e/clients"), &results)?,
            results,
            build: build.to_owned(),
            registry: None,
        };
        let step = Step::start("installing charts/mainstay with helm", "");
        world.restore_chart()?;
        let restricted = "pod-security.kubernetes.io/enforce=restricted";
        world.cluster.kubectl(&["label", "--overwrite", "namespace", SYSTEM, restricted])?;
        step.done();
        Ok(world)
    }

    pub(crate) fn chart(&self) -> PathBuf {
        self.repository.join("charts/mainstay")
    }

    /// Installs or upgrades the release, with one further option for helm.
    pub(crate) fn install_chart(&self, chart: &Path, option: &str) -> Result<()> {
        let chart = chart.to_str().context("the chart's path is not text")?;
        let install =
            ["upgrade", "--install", "mainstay", chart, "--namespace", SYSTEM, "--create-namespace"];
        self.cluster.helm(&[&install[..], &["--wait", &timeout_option(), option]].concat()).map(drop)
    }

    /// Installs the release that all scenarios expect.
    pub(crate) fn restore_chart(&self) -> Result<()> {
        let values = format!("--set=image.tag=dev,broker.image.tag=dev,podAnnotations.build={}", self.build);
        self.install_chart(&self.chart(), &values)
    }

    pub fn cluster(&self) -> &dyn Cluster {
        &*self.cluster
    }

    pub(crate) fn api(&self) -> &Api {
        &self.api
    }

    /// The root folder of the repository.
    pub fn repository(&self) -> &Path {
        &self.repository
    }

    pub(crate) fn cli(&self) -> &Path {
        &self.cli
    }

    /// The program that runs test clients.
    pub(crate) fn client_driver(&self) -> &Path {
        &self.driver
    }

    /// The script that installs and starts the official libraries.
    pub(crate) fn client_launcher(&self) -> PathBuf {
        self.clients.join("run")
    }

    /// Installs the official client of a language if it is missing. Test clients run as another user, who cannot.
    pub(crate) fn install_client(&self, language: &str) -> Result<()> {
        let mut install = Command::new(self.client_launcher());
        mainstay_clusters::output(install.args(["--install", language])).map(drop)
    }

    /// The folder for histories and diagnostics.
    pub fn results(&self) -> &Path {
        &self.results
    }

    /// The pod of the active operator. Waits while the lease names no pod that exists.
    pub(crate) fn active_operator(&self) -> Result<String> {
        first_answer("an active operator", || {
            let holder = "--output=jsonpath={.items[0].spec.holderIdentity}";
            let holder = self.cluster.kubectl(&["--namespace", SYSTEM, "get", "leases", holder])?;
            let pods = self.operators()?;
            let active = pods.iter().find(|pod| holder.contains(*pod)).cloned();
            active
                .with_context(|| format!("the holder of the lease, {holder:?}, is none of the pods {pods:?}"))
        })
    }

    /// The running pods of the operator.
    pub(crate) fn operators(&self) -> Result<Vec<String>> {
        let (running, names) =
            ("--field-selector=status.phase=Running", "--output=jsonpath={.items[*].metadata.name}");
        let pods =
            self.cluster.kubectl(&["--namespace", SYSTEM, "get", "pods", OPERATORS, running, names])?;
        Ok(pods.split_whitespace().map(str::to_owned).collect())
    }

    /// Whether an operator has failed to renew its lease since `moment`, as happens when the machine freezes. It then
    /// forgets what it had only in memory, as after a restart.
    pub(crate) fn operator_lost_lease(&self, moment: Instant) -> bool {
        let since = format!("--since={}s", moment.elapsed().as_secs() + 1);
        let logs = self.cluster.kubectl(&["--namespace", SYSTEM, "logs", OPERATORS, "--tail=-1", &since]);
        logs.is_ok_and(|logs| logs.contains("lease lost"))
    }

    /// Waits until all deleted namespaces are gone, and makes their volumes available again.
    pub(crate) fn wait_removed(&self) -> Result<()> {
        wait_for("deleted namespaces to be gone", || {
            let list = [
                "get",
                "namespaces",
                "--output",
                "jsonpath={.items[?(@.metadata.deletionTimestamp)].metadata.name}",
            ];
            let left = self.cluster.kubectl(&list)?;
            Ok((!left.is_empty()).then_some(left))
        })?;
        self.cluster.recycle_volumes()
    }

    /// Replaces the operator by the one whose image has this tag. New clusters get brokers with the same tag.
    pub(crate) fn set_version(&self, tag: &str) -> Result<()> {
        let chart = self.chart();
        let tags = format!("--set=image.tag={tag},broker.image.tag={tag}");
        let chart = chart.to_string_lossy();
        self.cluster.helm(&[
            "upgrade",
            "mainstay",
            &chart,
            "--namespace",
            SYSTEM,
            "--reuse-values",
            "--wait",
            &tags,
        ])?;
        self.scale_operator(2)
    }

    /// Sets the number of operator pods and waits until so many are running.
    pub(crate) fn scale_operator(&self, replicas: u32) -> Result<()> {
        let replicas_argument = format!("--replicas={replicas}");
        let name = "deployment/mainstay";
        self.cluster.kubectl(&["--namespace", SYSTEM, "scale", name, &replicas_argument])?;
        wait_for(&format!("{replicas} operator pods"), || {
            let running = self.operators()?.len();
            Ok((running != replicas as usize).then(|| format!("{running} are running")))
        })
    }
}

/// Copies a program or folder to a place that test clients can read. They run as another user.
fn staged(source: &Path, folder: &Path) -> Result<PathBuf> {
    let target = folder.join(source.file_name().context("nothing to copy")?);
    mainstay_clusters::output(Command::new("rm").arg("-rf").arg(&target))?;
    mainstay_clusters::output(Command::new("cp").arg("-R").arg(source).arg(&target))?;
    mainstay_clusters::output(Command::new("chmod").args(["-R", "a+rX"]).arg(&target))?;
    Ok(target)
}
