//! The connection to an adapter: a process that calls one official gRPC library when the harness tells it to.
//!
//! Requests, responses and callbacks are JSON lines on the adapter's standard input and output. See `../README.md`.

mod client;
mod types;

use std::collections::HashMap;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, anyhow};
pub(crate) use mainstay_checker::writer::merged;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::client::Client;
pub(crate) use self::types::{Callback, Delivery, Failure, Message, Receipt, Settings, in_seconds};

/// Who waits for lines of the adapter, by request id.
#[derive(Debug, Default)]
struct Waiting {
    responses: HashMap<u64, oneshot::Sender<Value>>,
    callbacks: HashMap<u64, mpsc::UnboundedSender<Callback>>,
}

/// A running adapter. It is killed on drop, and ends by itself if this process is killed.
#[derive(Debug)]
pub(crate) struct Adapter {
    _child: Child,
    input: mpsc::UnboundedSender<Value>,
    waiting: Arc<Mutex<Waiting>>,
    next_id: AtomicU64,
}

impl Adapter {
    /// Returns when the adapter has loaded its library.
    pub(crate) async fn start(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("start e2e/clients/run")?;
        let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
        let (input, mut lines) = mpsc::unbounded_channel();
        let waiting = Arc::default();
        let reading = dispatch(stdout, Arc::clone(&waiting), input.clone());
        let writing = async move {
            while let Some(line) = lines.recv().await {
                stdin.write_all(format!("{line}\n").as_bytes()).await?;
            }
            anyhow::Ok(())
        };
        tokio::spawn(async {
            let ended = tokio::select! { ended = reading => ended, ended = writing => ended };
            ended.unwrap_or_else(|error| eprintln!("the connection to an adapter failed: {error:#}"));
        });
        let adapter = Self { _child: child, input, waiting, next_id: AtomicU64::new(1) };
        let hello = adapter.call::<Value>(adapter.new_id(), "hello", json!({}));
        tokio::time::timeout(crate::HANG_LIMIT, hello).await.context("the adapter does not respond")??;
        Ok(adapter)
    }

    /// Waits until the adapter ends, which it never should.
    pub(crate) async fn ended(&self) -> anyhow::Error {
        self.input.closed().await;
        anyhow!("the adapter has ended")
    }

    fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// An error of the library is a [`Failure`]. Every other error means that the adapter is broken.
    async fn call<T: DeserializeOwned>(&self, id: u64, op: &str, fields: Value) -> Result<T> {
        let (sender, response) = oneshot::channel();
        self.waiting.lock().responses.insert(id, sender);
        let _ = self.input.send(merged(fields, json!({"id": id, "op": op})));
        let response = tokio::select! {
            response = response => response?,
            error = self.ended() => return Err(error),
        };
        if response.get("error").is_some() {
            return Err(serde_json::from_value::<Failure>(response)?.into());
        }
        serde_json::from_value(response).with_context(|| format!("read the response to {op}"))
    }
}

async fn dispatch(
    stdout: ChildStdout,
    waiting: Arc<Mutex<Waiting>>,
    input: mpsc::UnboundedSender<Value>,
) -> Result<()> {
    let mut lines = BufReader::new(stdout).lines();
    while let Some(text) = lines.next_line().await? {
        // Some libraries print lines of their own.
        let Ok(mut line) = serde_json::from_str::<Value>(&text) else { continue };
        let mut waiting = waiting.lock();
        if let Some(caller) = line["id"].as_u64().and_then(|id| waiting.responses.remove(&id)) {
            let _ = caller.send(line);
        } else if let Some(listener) = line["client"].as_u64().and_then(|id| waiting.callbacks.get(&id)) {
            let (callback, verdict) = Callback::new(serde_json::from_value(line["message"].take())?);
            let _ = listener.send(callback);
            let (input, answer) = (input.clone(), json!({"op": "answer", "callback": line["callback"]}));
            tokio::spawn(async move {
                let verdict = verdict.await.ok();
                let _ = input.send(merged(answer, json!({"verdict": verdict})));
            });
        }
    }
    Ok(())
}
