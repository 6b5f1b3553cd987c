//! Records the calls of a library in the history of its client.
//!
//! A call is in the file before the adapter hears of it, and ends there after the adapter's response. So the recorded
//! time of a call always contains the real one.

use std::path::Path;

use anyhow::Result;
use mainstay_checker::writer::{Writer, id_in};
use serde_json::{Value, json};

use super::Part;
use crate::adapter::{Failure, merged};

#[derive(Debug)]
pub(super) struct Recorder(Writer);

impl Recorder {
    /// `role` has the further fields of the first line.
    pub(super) fn create(path: &Path, language: &str, part: &Part, role: Value) -> Result<Self> {
        let role = merged(role, json!({"language": language, "topic": part.topic}));
        Writer::create(path.to_owned(), &part.name, role).map(Self)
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
        let number = self.0.invoke(op, fields)?;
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
        let (call, error) = (self.0.invoke(op, fields)?, "the library does not report the result");
        self.write("complete", json!({"op": op, "call": call, "outcome": "unknown", "error": error}))
    }

    pub(super) fn write(&self, event: &str, fields: Value) -> Result<()> {
        self.0.write(event, fields)
    }
}

/// The number of a message, with which its id ends.
pub(super) fn number_in(body: &str) -> Option<u64> {
    id_in(body.as_bytes())?.rsplit('-').next()?.parse().ok()
}
