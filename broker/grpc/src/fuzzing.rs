//! Parsers of text in client calls, for the fuzz targets. Each returns `None` if the text is invalid.

use std::time::Duration;

use mainstay_messaging::Filter;
use mainstay_service::{Filters, MessageFilter, TagSyntax};

use crate::{auth, caller};

/// The signed date of a client's call, in seconds since 1970.
pub fn client_date(text: &str) -> Option<i64> {
    auth::seconds_of(text)
}

/// The tags of a filter. Empty if the filter accepts all tags.
pub fn tags(text: &str) -> Option<Vec<String>> {
    match Filters::parse_tags(text, TagSyntax::Strict).ok()? {
        MessageFilter::Tags(Filter::Tags(tags)) => Some(tags),
        MessageFilter::Tags(_) | MessageFilter::Sql(_) => Some(Vec::new()),
    }
}

/// The value of a `grpc-timeout` header.
pub fn timeout(text: &str) -> Option<Duration> {
    caller::parse_timeout(text)
}
