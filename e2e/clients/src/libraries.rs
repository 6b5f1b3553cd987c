//! What the official gRPC libraries cannot do.

/// Why the library of a language cannot run a scenario or workload. `None` if it can.
pub(crate) fn unsupported(language: &str, name: &str) -> Option<&'static str> {
    match (language, name) {
        (_, "one-way") => Some("the library has no send without a response"),
        ("rust", "recall") => Some("the library cannot recall a message: its receipts have no recall handle"),
        ("rust", "push") => Some("the library has no push consumer"),
        ("rust", "priority") => Some("the library cannot give a message a priority"),
        _ => None,
    }
}

/// Whether a consumer can change the visibility timeout of a message. If not, it can only let the timeout end.
pub(crate) fn can_change_visibility(language: &str) -> bool {
    language != "rust"
}
