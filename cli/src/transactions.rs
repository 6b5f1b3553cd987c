//! `mainstay transaction …`: half messages, whose transactions are neither committed nor rolled back.

use std::time::Duration;

use clap::Subcommand;
use mainstay_proto::control::{ListTransactionsRequest, PendingTransaction};
use mainstay_record::format_duration;
use serde::Serialize;

use crate::connect::{Target, rpc_error};
use crate::output::{Format, Row, print_line, print_rows};

#[derive(Debug, Subcommand)]
pub(crate) enum TransactionCommand {
    /// List the half messages of a topic, oldest first, and those that were dropped within the last hour.
    List {
        topic: String,
        /// Maximum number of messages.
        #[arg(long, default_value_t = 100)]
        limit: u32,
    },
}

#[derive(Debug, Serialize)]
struct PendingRow {
    broker_group: u32,
    message_id: String,
    age_ms: u64,
    checks: u32,
    /// `open`, or `dropped` because no producer committed it or rolled it back.
    state: &'static str,
    transaction_id: String,
}

impl From<PendingTransaction> for PendingRow {
    fn from(pending: PendingTransaction) -> Self {
        Self {
            broker_group: pending.group,
            message_id: pending.message_id,
            age_ms: pending.age_ms,
            checks: pending.checks,
            state: if pending.dropped { "dropped" } else { "open" },
            transaction_id: pending.transaction_id,
        }
    }
}

impl Row for PendingRow {
    const COLUMNS: &'static [&'static str] =
        &["broker group", "message id", "age", "checks", "state", "transaction id"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.broker_group.to_string(),
            self.message_id.clone(),
            format_duration(Duration::from_secs(self.age_ms / 1000)),
            self.checks.to_string(),
            self.state.to_owned(),
            self.transaction_id.clone(),
        ]
    }
}

pub(crate) async fn run(command: TransactionCommand, target: &Target, format: Format) -> anyhow::Result<()> {
    let TransactionCommand::List { topic, limit } = command;
    let request = ListTransactionsRequest { topic, limit };
    let answer =
        target.admin().await?.list_transactions(request).await.map_err(|s| rpc_error(&s))?.into_inner();
    let rows: Vec<_> = answer.transactions.into_iter().map(PendingRow::from).collect();
    print_rows(format, &rows)?;
    let more = answer.total.saturating_sub(rows.len() as u64);
    if more > 0 && matches!(format, Format::Table) {
        print_line(&format!("and {more} more"))?;
    }
    Ok(())
}
