//! Prints results as a table for people or as JSON for programs.
//!
//! Every write is flushed before the command goes on, and a closed output is an error. This way, `message receive` can
//! acknowledge only messages that were printed.

use std::error::Error;
use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::ops::ControlFlow;

use anyhow::{Context, bail};
use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, TableStyle};
use serde::Serialize;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use crate::connect::change_error;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Json,
}

/// The program that read the output has ended, for example `head`.
#[derive(Debug)]
struct OutputClosed;

impl fmt::Display for OutputClosed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the output is closed")
    }
}

impl Error for OutputClosed {}

/// Standard output. If it is closed, its error is [`OutputClosed`], which a broken network connection never gives.
#[derive(Debug)]
pub(crate) struct Output;

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write(bytes).map_err(mark_closed_output)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush().map_err(mark_closed_output)
    }
}

fn mark_closed_output(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::BrokenPipe { io::Error::other(OutputClosed) } else { error }
}

pub(crate) fn is_output_closed(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        inner.is_some_and(|inner| inner.is::<OutputClosed>())
    })
}

pub(crate) fn print(bytes: &[u8]) -> anyhow::Result<()> {
    Output.write_all(bytes)?;
    Ok(Output.flush()?)
}

/// Prints a line for people beside the results. Errors are ignored.
pub(crate) fn print_stderr(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// A row of a table, or an object in JSON.
pub(crate) trait Row: Serialize {
    const COLUMNS: &'static [&'static str];
    fn cells(&self) -> Vec<String>;
}

/// A table or a JSON array whose rows arrive in several parts.
#[derive(Debug)]
pub(crate) struct Rows {
    format: Format,
    count: usize,
}

impl Rows {
    pub(crate) const fn new(format: Format) -> Self {
        Self { format, count: 0 }
    }

    pub(crate) fn add<R: Row>(&mut self, rows: &[R]) -> anyhow::Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let first = self.count == 0;
        if self.format == Format::Table {
            print_line(&table(rows, first))?;
        } else {
            let all: Vec<String> = rows.iter().map(serde_json::to_string_pretty).collect::<Result<_, _>>()?;
            print(format!("{}\n{}", if first { "[" } else { "," }, all.join(",\n")).as_bytes())?;
        }
        self.count += rows.len();
        Ok(())
    }

    /// Completes the output even after an error, which then says how many rows were printed before it.
    pub(crate) fn finish<R: Row, T>(self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        if self.count == 0 {
            let value = result?;
            match self.format {
                Format::Json => print_line("[]")?,
                Format::Table => print_line(&table::<R>(&[], true))?,
            }
            return Ok(value);
        }
        let closed = if self.format == Format::Json { print_line("\n]") } else { Ok(()) };
        let value = result.with_context(|| format!("stopped after {} results", self.count))?;
        closed.map(|()| value)
    }
}

/// Columns are at least as wide as the header in every part, but only the first part shows it.
fn table<R: Row>(rows: &[R], first: bool) -> String {
    let mut table = Table::new();
    table.load_style(TableStyle::new()).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(R::COLUMNS.iter().map(|column| column.to_uppercase()));
    for row in rows {
        table.add_row(row.cells());
    }
    let lines = table.trim_fmt();
    if first { lines } else { lines.lines().skip(1).collect::<Vec<_>>().join("\n") }
}

pub(crate) fn print_rows<R: Row>(format: Format, rows: &[R]) -> anyhow::Result<()> {
    let mut all = Rows::new(format);
    let added = all.add(rows);
    all.finish::<R, _>(added)
}

/// Prints the rows of a broker's answer as they arrive, and returns the summary at its end. `read` turns a part of the
/// answer into a row or the summary.
pub(crate) async fn print_results<T, R: Row, S>(
    format: Format,
    mut results: impl Stream<Item = Result<T, Status>> + Unpin,
    read: impl Fn(T) -> Option<ControlFlow<S, R>>,
) -> anyhow::Result<S> {
    let mut rows = Rows::new(format);
    let read_all = async {
        while let Some(result) = results.next().await {
            match read(result.map_err(change_error)?) {
                Some(ControlFlow::Continue(row)) => rows.add(&[row])?,
                Some(ControlFlow::Break(summary)) => return Ok(summary),
                None => {}
            }
        }
        bail!("the answer of the broker is incomplete")
    };
    let result = read_all.await;
    rows.finish::<R, _>(result)
}

pub(crate) fn print_json<T: Serialize + ?Sized>(value: &T) -> anyhow::Result<()> {
    print_line(&serde_json::to_string_pretty(value)?)
}

pub(crate) fn print_line(text: &str) -> anyhow::Result<()> {
    print(format!("{text}\n").as_bytes())
}

/// Prints an object and the rows that belong to it: as two tables, or as one JSON object with both.
pub(crate) fn print_described<T: Row, R: Row>(
    format: Format,
    described: &[T],
    rows: &[R],
) -> anyhow::Result<()> {
    if let Format::Json = format {
        let both = serde_json::json!({ "described": described.first(), "rows": rows });
        return print_json(&both);
    }
    print_rows(format, described)?;
    print_line("")?;
    print_rows(format, rows)
}

/// Prints the result of a change: a sentence for people, or the object as JSON.
pub(crate) fn print_done<T: Serialize>(format: Format, sentence: &str, value: &T) -> anyhow::Result<()> {
    match format {
        Format::Json => print_json(value),
        Format::Table => print_line(sentence),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct NumberRow(u32);

    impl Row for NumberRow {
        const COLUMNS: &'static [&'static str] = &["number", "twice"];

        fn cells(&self) -> Vec<String> {
            vec![self.0.to_string(), (2 * self.0).to_string()]
        }
    }

    #[test]
    fn later_parts_of_a_table_are_aligned_with_the_header() {
        let first = table(&[NumberRow(1)], true);
        assert_eq!(first.lines().collect::<Vec<_>>(), [" NUMBER  TWICE", &table(&[NumberRow(1)], false)]);
    }

    #[tokio::test]
    async fn results_before_an_error_are_printed_and_counted() {
        for (last, why) in
            [(Some(Err(Status::unavailable("no leader"))), "no leader"), (None, "is incomplete")]
        {
            let results = [Ok(1), Ok(2)].into_iter().chain(last);
            let read = |number| Some(ControlFlow::<(), _>::Continue(NumberRow(number)));
            let error = print_results(Format::Json, tokio_stream::iter(results), read).await.unwrap_err();
            let message = format!("{error:#}");
            assert!(message.starts_with("stopped after 2 results: ") && message.contains(why), "{message}");
        }
    }
}
