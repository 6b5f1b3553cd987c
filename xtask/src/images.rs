//! `cargo xtask images`: builds our programs as static binaries, and container images for broker and operator.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mainstay_clusters::{Cluster, Image, Step};

use crate::cargo::cargo;
use crate::cluster::Location;
use crate::{e2e, registry};

/// Packages that get an image. The binary and the image have the name of the package.
pub(crate) const IMAGE_PACKAGES: [&str; 2] = ["mainstay-broker", "mainstay-operator"];

/// The command line program for users.
const CLI_PACKAGE: &str = "mainstay";

/// Programs for tests, which run on this machine.
const TEST_PACKAGES: [&str; 2] = ["mainstay-clients", "mainstay-faults"];

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Also load them into the running cluster
    #[arg(long)]
    load: bool,
    #[command(flatten)]
    target: registry::Target,
    #[command(flatten)]
    location: Location,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let programs = build_packages(Profile::Release, product())?;
    for (_, archive) in programs.images()? {
        println!("{}", archive.display());
    }
    let values = e2e::repository().join(".run/images/values.yaml");
    if arguments.target.push(&programs, &values)? {
        println!(
            "\nTo install them:\n  helm upgrade --install mainstay charts/mainstay --namespace mainstay-system \
             --create-namespace --values {}",
            values.display()
        );
    }
    if arguments.load {
        programs.load(&*mainstay_clusters::attach(&arguments.location.run_dir)?)?;
    }
    Ok(())
}

/// How programs are compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    /// With all optimisations, as they ship.
    Release,
    /// For tests and the demo: compiles in half the time.
    Quick,
}

impl Profile {
    /// Its name in `Cargo.toml`, and of its directory.
    fn name(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Quick => "quick",
        }
    }

    /// The directory of its programs in `target`.
    pub(crate) fn directory(self) -> String {
        format!("{}/{}", platform(), self.name())
    }

    /// A cargo command that builds these programs as static binaries.
    pub(crate) fn build_command(self, programs: &[&'static str]) -> Command {
        let mut cargo = cargo();
        // With an explicit `--target`, the flags do not apply to build scripts and macros, which cannot be static.
        cargo
            .args(["build", "--locked", "--profile", self.name(), "--target", &platform()])
            .env("RUSTFLAGS", "-C target-feature=+crt-static")
            // Cargo would use this variable instead and ignore the flag above.
            .env_remove("CARGO_ENCODED_RUSTFLAGS");
        let packages = match self {
            Self::Release => programs.to_vec(),
            // The packages decide the features of the dependencies, which demo and tests share.
            Self::Quick => product().chain(TEST_PACKAGES).collect(),
        };
        cargo.args(packages.iter().flat_map(|package| ["--package", package]));
        cargo.args(programs.iter().flat_map(|program| ["--bin", program]));
        cargo
    }
}

fn platform() -> String {
    format!("{}-unknown-linux-gnu", std::env::consts::ARCH)
}

/// The programs that were built.
#[derive(Debug)]
pub(crate) struct Programs {
    binaries: Vec<Binary>,
    /// The tag of their images.
    tag: &'static str,
}

impl Programs {
    /// Programs by name and path, whose images get this tag.
    pub(crate) fn new(paths: Vec<(&'static str, PathBuf)>, tag: &'static str) -> Self {
        Self { binaries: paths.into_iter().map(|(name, path)| Binary { name, path }).collect(), tag }
    }

    /// Loads the images on every node of the cluster.
    pub(crate) fn load(&self, cluster: &dyn Cluster) -> Result<()> {
        let step = Step::start(format!("loading the images on {} nodes", cluster.nodes().len()), "");
        for (_, archive) in self.images()? {
            cluster.load_image(&archive)?;
        }
        step.done();
        Ok(())
    }

    /// Writes the images, and returns their names and the paths of their archives.
    pub(crate) fn images(&self) -> Result<Vec<(&'static str, PathBuf)>> {
        let folder = mainstay_clusters::work_folder().join("images");
        let in_images = self.binaries.iter().filter(|binary| IMAGE_PACKAGES.contains(&binary.name));
        in_images.map(|binary| Ok((binary.name, write_image(binary, self.tag, &folder)?))).collect()
    }

    /// Changes with every build of the operator, because the tag of the image does not.
    pub(crate) fn operator_build_id(&self) -> Result<String> {
        let built = std::fs::metadata(self.path("mainstay-operator")?)?.modified()?;
        Ok(format!("at-{}", built.duration_since(std::time::UNIX_EPOCH)?.as_millis()))
    }

    /// The path of a program.
    pub(crate) fn path(&self, name: &str) -> Result<&Path> {
        let binary = self.binaries.iter().find(|binary| binary.name == name);
        binary.map(|binary| &*binary.path).with_context(|| format!("{name} was not built"))
    }
}

/// Builds broker, operator, command line and the test programs, for tests.
pub(crate) fn build() -> Result<Programs> {
    build_packages(Profile::Quick, product().chain(TEST_PACKAGES))
}

/// Builds only broker, operator, command line and the driver of the official clients, for the demo.
pub(crate) fn build_for_demo() -> Result<Programs> {
    build_packages(Profile::Quick, product().chain(["mainstay-clients"]))
}

/// Builds the broker and the program that runs it with official clients. They are not static, because not every
/// machine has a static C library.
pub(crate) fn build_for_loopback() -> Result<Programs> {
    const PACKAGES: [&str; 2] = ["mainstay-broker", "mainstay-clients"];
    let step = Step::start("building the broker", "some minutes the first time");
    let mut cargo = cargo();
    cargo.args(["build", "--locked"]).args(PACKAGES.iter().flat_map(|package| ["--package", package]));
    let binaries = build_binaries(cargo, &PACKAGES)?;
    step.done();
    Ok(Programs { binaries, tag: "dev" })
}

/// Builds the broker as it ships, and the program that measures it.
pub(crate) fn build_for_bench() -> Result<Programs> {
    build_packages(Profile::Release, ["mainstay-broker", "mainstay-bench"].into_iter())
}

fn product() -> impl Iterator<Item = &'static str> + Clone {
    IMAGE_PACKAGES.into_iter().chain([CLI_PACKAGE])
}

fn build_packages(profile: Profile, packages: impl Iterator<Item = &'static str>) -> Result<Programs> {
    let step = Step::start("building our programs as static binaries", "several minutes the first time");
    let packages: Vec<_> = packages.collect();
    let binaries = build_binaries(profile.build_command(&packages), &packages)?;
    step.done();
    Ok(Programs { binaries, tag: "dev" })
}

#[derive(Debug)]
struct Binary {
    name: &'static str,
    path: PathBuf,
}

fn build_binaries(mut cargo: Command, packages: &[&'static str]) -> Result<Vec<Binary>> {
    cargo.args(["--message-format", "json-render-diagnostics"]).stderr(Stdio::inherit());
    let built = cargo.output().context("start cargo")?;
    ensure!(built.status.success(), "cargo could not build the programs ({})", built.status);
    let messages = String::from_utf8(built.stdout).context("read cargo's messages")?;
    packages
        .iter()
        .map(|&name| {
            let path =
                executable(&messages, name).with_context(|| format!("cargo built no program {name}"))?;
            Ok(Binary { name, path })
        })
        .collect()
}

fn executable(messages: &str, name: &str) -> Option<PathBuf> {
    let mut programs = messages.lines().filter_map(crate::test_programs::program);
    programs.find(|program| program.target == name).map(|program| program.path)
}

fn write_image(binary: &Binary, tag: &str, folder: &Path) -> Result<PathBuf> {
    let path = format!("/{}", binary.name);
    let archive = folder.join(format!("{}.tar", binary.name));
    Image::new(format!("{}:{tag}", binary.name))
        .entrypoint([&path])
        .label("org.opencontainers.image.title", binary.name)
        .label("org.opencontainers.image.version", env!("CARGO_PKG_VERSION"))
        .label("org.opencontainers.image.licenses", env!("CARGO_PKG_LICENSE"))
        .program(&binary.path, &path)?
        .text(include_str!("../../LICENSE"), "/LICENSE")?
        .text(include_str!("../../NOTICE"), "/NOTICE")?
        .write(&archive)?;
    Ok(archive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_is_found_among_cargos_messages() {
        let artifact = r#""package_id":"w#x@1","profile":{"test":false},"target":{"name":"mainstay-broker"}"#;
        let messages = &format!(
            r#"{{"reason":"build-script-executed","package_id":"x"}}
{{"reason":"compiler-artifact",{artifact},"executable":null}}
{{"reason":"compiler-artifact",{artifact},"executable":"/t/mainstay-broker"}}
"#
        );
        assert_eq!(executable(messages, "mainstay-broker"), Some("/t/mainstay-broker".into()));
        assert_eq!(executable(messages, "mainstay-operator"), None);
    }
}
