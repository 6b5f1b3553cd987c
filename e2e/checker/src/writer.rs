//! Writes the history of a client in the format that `e2e/clients/README.md` describes. Each line
//! is in the file before the client continues.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{Moment, Outcome};

/// The history of one client.
#[derive(Debug)]
pub struct Writer {
    path: PathBuf,
    file: Mutex<File>,
    client: String,
    calls: AtomicU64,
}

impl Writer {
    /// `role` has the fields of the first line: the topic, and for consumers the consumer group and its order.
    pub fn create(path: PathBuf, client: &str, role: Value) -> Result<Self> {
        let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        let writer =
            Self { path, file: Mutex::new(file), client: client.to_owned(), calls: AtomicU64::new(1) };
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let common = json!({"boot": boot.trim(), "language": "rust"});
        writer.write("start", merged(common, role))?;
        Ok(writer)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn client(&self) -> &str {
        &self.client
    }

    /// Writes that a call begins, and returns its number.
    pub fn invoke(&self, op: &str, fields: Value) -> Result<u64> {
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        self.write("invoke", merged(json!({"op": op, "call": call}), fields))?;
        Ok(call)
    }

    pub fn message(&self, call: u64, fields: Value) -> Result<()> {
        self.write("message", merged(json!({"call": call}), fields))
    }

    pub fn complete(&self, op: &str, call: u64, outcome: &Outcome<()>, fields: Value) -> Result<()> {
        let (outcome, error) = match outcome {
            Outcome::Ok(()) => ("ok", None),
            Outcome::Failed(error) => ("fail", Some(error)),
            Outcome::Unknown(error) => ("unknown", Some(error)),
        };
        let common = json!({"op": op, "call": call, "outcome": outcome, "error": error});
        self.write("complete", merged(common, fields))
    }

    pub fn end(&self) -> Result<()> {
        self.write("end", json!({"reason": "signal"}))
    }

    pub fn write(&self, event: &str, fields: Value) -> Result<()> {
        // The time is taken under the lock, so that it never decreases from line to line.
        let mut file = self.file.lock();
        let ts = Moment::now().0;
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let common = json!({"event": event, "ts": ts, "wall": wall, "client": self.client});
        let mut line = serde_json::to_string(&merged(common, fields))?;
        line.push('\n');
        file.write_all(line.as_bytes()).with_context(|| format!("write {}", self.path.display()))
    }
}

/// Joins two objects and removes fields that are null.
pub fn merged(mut into: Value, from: Value) -> Value {
    if let (Value::Object(into), Value::Object(from)) = (&mut into, from) {
        into.extend(from);
        into.retain(|_, value| !value.is_null());
    }
    into
}

/// The checksum of a whole body.
pub fn checksum(body: &[u8]) -> String {
    Sha256::digest(body).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

/// The message id in a body from one of our producers. It is the first line.
pub fn id_in(body: &[u8]) -> Option<&str> {
    let end = body.iter().take(256).position(|byte| *byte == b'\n')?;
    std::str::from_utf8(&body[..end]).ok()
}

#[cfg(test)]
mod tests {
    use crate::History;

    use super::*;

    #[test]
    fn the_checker_can_read_the_history() {
        let directory = tempfile::tempdir().unwrap();
        let writer =
            Writer::create(directory.path().join("p.jsonl"), "p", json!({"topic": "orders"})).unwrap();
        let send = |id: &str| writer.invoke("send", json!({"id": id, "checksum": checksum(b"x")})).unwrap();
        let (one, two, _) = (send("1"), send("2"), send("3"));
        writer
            .complete("send", one, &Outcome::Ok(()), json!({"message_id": "m", "offset": 7, "tries": 1}))
            .unwrap();
        writer.complete("send", two, &Outcome::Failed("no".into()), json!({"tries": 1})).unwrap();
        writer.end().unwrap();
        let history = History::read(writer.path()).unwrap();
        let outcomes: Vec<_> = history.sends.iter().map(|send| &send.outcome).collect();
        assert!(matches!(outcomes[0], Outcome::Ok(receipt) if receipt.offset == Some(7)));
        assert!(matches!(outcomes[1], Outcome::Failed(why) if why == "no"));
        assert!(matches!(outcomes[2], Outcome::Unknown(_)));
        assert_eq!(history.sends[0].checksum.len(), 16);
    }

    #[test]
    fn the_id_is_the_first_line() {
        assert_eq!(id_in(b"p-17\nfiller\n"), Some("p-17"));
        assert_eq!(id_in(b"no line"), None);
    }
}
