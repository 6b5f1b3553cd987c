//! Writes the history of a client, in the format that `../README.md` describes.
//!
//! A call is in the file before the adapter hears of it, and ends there after the adapter's response. So the recorded
//! time of a call always contains the real one.

use std::cell::Cell;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use mainstay_checker::Moment;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::Part;
use crate::adapter::{Failure, merged, wall_time};

#[derive(Debug)]
pub(super) struct Recorder {
    file: File,
    client: String,
    last_call: Cell<u64>,
}

impl Recorder {
    /// `role` has the further fields of the first line.
    pub(super) fn create(path: &Path, language: &str, part: &Part, role: Value) -> Result<Self> {
        let file = File::create(path).with_context(|| format!("create {}", path.display()))?;
        let recorder = Self { file, client: part.name.clone(), last_call: Cell::new(0) };
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        recorder.write(
            "start",
            merged(role, json!({"boot": boot.trim(), "language": language, "topic": part.topic})),
        )?;
        Ok(recorder)
    }

    /// Makes a call of the library and records it. The outer error means that the client cannot continue.
    pub(super) async fn call<T>(
        &self,
        op: &str,
        fields: Value,
        call: impl Future<Output = Result<T>>,
    ) -> Result<Result<T, Failure>> {
        self.call_with(op, fields, call, |_, _| Ok(json!({}))).await
    }

    /// As [`Self::call`]. `describe` gets the number and the result of a successful call, and returns fields for its end.
    pub(super) async fn call_with<T>(
        &self,
        op: &str,
        fields: Value,
        call: impl Future<Output = Result<T>>,
        describe: impl FnOnce(u64, &T) -> Result<Value>,
    ) -> Result<Result<T, Failure>> {
        let number = self.invoke(op, fields)?;
        let result = match call.await {
            Ok(value) => Ok(value),
            Err(error) => Err(error.downcast::<Failure>()?),
        };
        let (outcome, fields) = match &result {
            Ok(value) => ("ok", describe(number, value)?),
            Err(failure) => (if failure.is_certain() { "fail" } else { "unknown" }, json!(failure)),
        };
        self.write("complete", merged(fields, json!({"op": op, "call": number, "outcome": outcome})))?;
        Ok(result)
    }

    /// Records a call that the library will make after a callback, without reporting the result.
    pub(super) fn unreported(&self, op: &str, fields: Value) -> Result<()> {
        let (call, error) = (self.invoke(op, fields)?, "the library does not report the result");
        self.write("complete", json!({"op": op, "call": call, "outcome": "unknown", "error": error}))
    }

    fn invoke(&self, op: &str, fields: Value) -> Result<u64> {
        let call = self.last_call.get() + 1;
        self.last_call.set(call);
        self.write("invoke", merged(fields, json!({"op": op, "call": call})))?;
        Ok(call)
    }

    pub(super) fn write(&self, event: &str, fields: Value) -> Result<()> {
        let (ts, wall) = (Moment::now().0, wall_time());
        let line = merged(fields, json!({"event": event, "ts": ts, "wall": wall, "client": self.client}));
        (&self.file).write_all(format!("{line}\n").as_bytes()).context("write the history")
    }
}

pub(super) fn checksum(body: &str) -> String {
    Sha256::digest(body).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

/// The id in a body from one of our producers: its first line.
pub(super) fn id_in(body: &str) -> Option<&str> {
    Some(body.split_once('\n')?.0)
}

/// The number of a message, with which its id ends.
pub(super) fn number_in(body: &str) -> Option<u64> {
    id_in(body)?.rsplit('-').next()?.parse().ok()
}
