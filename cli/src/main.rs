//! `mainstay`: the command line of Mainstay.
//!
//! Messages go through the client port of any broker, as those of the official clients do. `log` reads and repairs the
//! files of a stopped broker. All other commands use the internal port. A command that fails says why on standard error
//! and exits with 1. Under the name `kubectl-mainstay`, the program finds its cluster on Kubernetes by itself.

mod cluster;
mod connect;
mod dead_letters;
mod groups;
mod kubernetes;
mod limits;
mod log;
mod members;
mod messages;
mod output;
mod quarantine;
mod retries;
mod times;
mod topic_settings;
mod topics;
mod transactions;
mod users;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::connect::Target;
use crate::kubernetes::{Kubernetes, KubernetesCommand};
use crate::output::Format;

#[derive(Debug, Parser)]
#[command(
    name = "mainstay",
    version,
    about = "Manage topics, consumer groups, messages and members of a Mainstay cluster"
)]
struct Cli {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    kubernetes: Kubernetes,
    /// Format of the results.
    #[arg(long, short, global = true, value_enum, default_value_t = Format::Table, help_heading = "Output")]
    output: Format,
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    #[command(flatten)]
    Kubernetes(KubernetesCommand),
    /// Create, list, describe, update, purge and delete topics.
    #[command(subcommand)]
    Topic(topics::TopicCommand),
    /// Create, list, describe, update, pause, reset and delete consumer groups.
    #[command(subcommand)]
    Group(groups::GroupCommand),
    /// Create, list, describe, change and delete users, for access control of the client port.
    #[command(subcommand)]
    User(users::UserCommand),
    /// Show the brokers of the cluster.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// List, replace, add and remove members of a broker group.
    #[command(subcommand)]
    Member(members::MemberCommand),
    /// Show messages that brokers removed from their logs, and send them again.
    #[command(subcommand)]
    Quarantine(quarantine::QuarantineCommand),
    /// Check, print and repair the log of a stopped broker.
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Count, show, resend and delete dead letters: messages that a consumer group could not consume.
    #[command(subcommand)]
    Dlq(dead_letters::DeadLetterCommand),
    /// List transactions that are neither committed nor rolled back.
    #[command(subcommand)]
    Transaction(transactions::TransactionCommand),
    /// Send, receive, peek and trace messages.
    #[command(subcommand)]
    Message(messages::MessageCommand),
}

/// Exit code that shells report for a program that SIGPIPE has ended.
const CLOSED_PIPE: u8 = 141;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(cli).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if output::is_output_closed(&error) => ExitCode::from(CLOSED_PIPE),
        Err(error) => {
            output::print_stderr(&format!("mainstay: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

async fn run(mut cli: Cli) -> anyhow::Result<()> {
    let needs_broker = !matches!(cli.command, CliCommand::Kubernetes(_) | CliCommand::Log(_));
    let is_forwarded = needs_broker && cli.kubernetes.is_chosen();
    let _forward = is_forwarded.then(|| cli.kubernetes.find()?.connect(&mut cli.target)).transpose()?;
    match cli.command {
        CliCommand::Kubernetes(command) => cli.kubernetes.run(command, cli.output).await,
        CliCommand::Topic(command) => topics::run(command, &cli.target, cli.output).await,
        CliCommand::Group(command) => groups::run(command, &cli.target, cli.output).await,
        CliCommand::User(command) => users::run(command, &cli.target, cli.output).await,
        CliCommand::Cluster(command) => cluster::run(command, &cli.target, cli.output).await,
        CliCommand::Member(command) => members::run(command, &cli.target, cli.output).await,
        CliCommand::Quarantine(command) => quarantine::run(command, &cli.target, cli.output).await,
        CliCommand::Log(command) => log::run(command, cli.output),
        CliCommand::Dlq(command) => dead_letters::run(command, &cli.target, cli.output).await,
        CliCommand::Transaction(command) => transactions::run(command, &cli.target, cli.output).await,
        CliCommand::Message(command) => messages::run(command, &cli.target, cli.output).await,
    }
}
