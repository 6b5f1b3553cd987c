//! `cargo xtask`: commands for developers and CI. One file per command.

mod bench;
mod cargo;
mod clients;
mod cluster;
mod demo;
mod e2e;
mod fuzz;
mod images;
mod mutants;
mod previous_version;
mod process;
mod registry;
mod tally;
mod test;
mod test_programs;
mod workers;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", about = "Tasks of the Mainstay project", disable_help_subcommand = true)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Start three brokers, kill the leader, and see that no message is lost
    Demo(demo::Arguments),
    /// Run every test
    Test(test::Arguments),
    /// Run scenarios on Kubernetes
    E2e(e2e::Arguments),
    /// Measure the broker next to the limits of the machine
    Bench(bench::Arguments),
    /// Start, stop or use a local Kubernetes cluster
    Cluster(cluster::Arguments),
    /// Plant known bugs one by one and see which test notices
    Mutants(mutants::Arguments),
    /// Search for inputs that break a decoder
    Fuzz(fuzz::Arguments),
    /// Build the container images of broker and operator
    Images(images::Arguments),
}

fn main() -> ExitCode {
    let ended = match fuzz::instrument::compile_as_wrapper() {
        Some(error) => Err(error),
        None => run(Arguments::parse().task),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cargo xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<()> {
    match task {
        Task::Demo(arguments) => demo::run(&arguments),
        Task::Test(arguments) => test::run(&arguments),
        Task::E2e(arguments) => e2e::run(&arguments),
        Task::Bench(arguments) => bench::run(&arguments),
        Task::Cluster(arguments) => cluster::run(arguments),
        Task::Mutants(arguments) => mutants::run(&arguments),
        Task::Fuzz(arguments) => fuzz::run(&arguments),
        Task::Images(arguments) => images::run(&arguments),
    }
}
