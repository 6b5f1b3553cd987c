//! Parses filter expressions of receive calls and subscriptions.
//!
//! Each receive call uses its own filter, even if other consumers of the group use another one. Messages that it
//! filters out are settled for the whole group.

use std::collections::HashMap;
use std::sync::Arc;

use mainstay_messaging::sql::SqlExpression;
use mainstay_messaging::{Filter, Publish};
use mainstay_node::memory::{Account, Basis, Budget, Held, Purpose};
use mainstay_replica::matches_filter;
use parking_lot::Mutex;

use crate::error::{Error, Reason, Result};
use crate::publish::limits::MAX_PROPERTY_BYTES;

const ANY: &str = "*";
const OR: &str = "||";
/// Long enough for the longest tag that a message can have.
const MAX_TAGS_BYTES: usize = MAX_PROPERTY_BYTES;
/// Bytes of SQL expressions kept in each of the two halves of the cache.
const HALF_CACHE_BYTES: usize = 256 << 10;

/// The messages that a consumer asks for.
#[derive(Debug, Clone, PartialEq)]
pub enum MessageFilter {
    /// Evaluated by the state machine.
    Tags(Filter),
    /// A condition on message properties, evaluated outside of the state machine.
    Sql(Arc<SqlExpression>),
}

/// Parses filter expressions and caches recent SQL, so that polls do not parse it again.
#[derive(Debug, Default)]
pub struct Filters {
    cache: Mutex<Cache>,
}

/// Once `newer` is full, it replaces `older`.
#[derive(Debug, Default)]
struct Cache {
    newer: HashMap<String, Arc<SqlExpression>>,
    older: HashMap<String, Arc<SqlExpression>>,
    newer_bytes: usize,
}

/// How strictly a list of tags is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TagSyntax {
    /// gRPC: a tag has neither `|` nor control characters, and a list has a tag.
    Strict,
    /// The classic protocol: a tag may have any character, and a list without tags means all messages.
    Lenient,
}

impl MessageFilter {
    pub const ALL: Self = Self::Tags(Filter::All);

    /// Reserves the memory of the filter, which may be much larger than the request that brings it. A forwarded
    /// request has no `account`.
    pub fn reserve(&self, budget: &Budget, account: Option<&Account>) -> Result<Held> {
        let Self::Tags(Filter::Tags(tags)) = self else { return Ok(Held::default()) };
        // The request has one copy, and the replica another.
        let bytes = 2 * (64 * tags.capacity() + tags.iter().map(String::len).sum::<usize>());
        let memory = match account {
            Some(account) => account.try_reserve(Purpose::Poll, Basis::Arrived, bytes),
            None => budget.polls.try_reserve(bytes).map(Held::from),
        };
        memory.ok_or_else(|| {
            Error::new(Reason::NoMemoryForMessages, "the broker's memory for filters is used up")
        })
    }

    pub(super) fn accepts(&self, message: &Publish) -> bool {
        match self {
            Self::Sql(expression) => matches_filter(expression, message),
            Self::Tags(Filter::Tags(tags)) => message.tag.as_ref().is_some_and(|tag| tags.contains(tag)),
            // Requests never contain filter results. Only the leader adds them, for receives.
            Self::Tags(Filter::All | Filter::Evaluated(_)) => true,
        }
    }

    /// The part of the filter that the state machine evaluates.
    pub(super) fn tags(&self) -> Filter {
        match self {
            Self::Tags(tags) => tags.clone(),
            Self::Sql(_) => Filter::All,
        }
    }
}

impl Filters {
    /// Parses `*`, an empty expression, or tags joined by `||`.
    pub fn parse_tags(expression: &str, syntax: TagSyntax) -> Result<MessageFilter> {
        let is_strict = syntax == TagSyntax::Strict;
        let trim: fn(&str) -> &str = if is_strict { str::trim } else { str::trim_ascii };
        let expression = trim(expression);
        if expression.is_empty() || expression == ANY {
            return Ok(MessageFilter::ALL);
        }
        if expression.len() > MAX_TAGS_BYTES {
            return Err(illegal(&format!("is longer than {MAX_TAGS_BYTES} bytes")));
        }
        let mut tags: Vec<String> =
            expression.split(OR).map(trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect();
        let is_illegal = |tag: &&String| tag.contains('|') || tag.chars().any(char::is_control);
        match tags.iter().find(is_illegal) {
            Some(bad) if is_strict => {
                return Err(illegal(&format!("contains the illegal tag '{}'", bad.escape_debug())));
            }
            _ if is_strict && tags.is_empty() => return Err(illegal("contains no tag")),
            _ if !is_strict && (tags.is_empty() || tags == [ANY]) => return Ok(MessageFilter::ALL),
            _ => {}
        }
        tags.sort_unstable();
        tags.dedup();
        tags.shrink_to_fit();
        Ok(MessageFilter::Tags(Filter::Tags(tags)))
    }

    /// The error names the position of a mistake.
    pub fn parse_sql(&self, text: &str) -> Result<Arc<SqlExpression>> {
        if let Some(known) = self.cache.lock().get(text) {
            return Ok(known);
        }
        let parsed = SqlExpression::parse(text).map_err(|error| illegal(&format!("is not SQL: {error}")))?;
        let parsed = Arc::new(parsed);
        self.cache.lock().insert(text, &parsed);
        Ok(parsed)
    }
}

impl Cache {
    fn get(&mut self, text: &str) -> Option<Arc<SqlExpression>> {
        if let Some(known) = self.newer.get(text) {
            return Some(Arc::clone(known));
        }
        let known = self.older.remove(text)?;
        self.insert(text, &known);
        Some(known)
    }

    fn insert(&mut self, text: &str, parsed: &Arc<SqlExpression>) {
        if self.newer_bytes + text.len() > HALF_CACHE_BYTES {
            self.older = std::mem::take(&mut self.newer);
            self.newer_bytes = 0;
        }
        if self.newer.insert(text.to_owned(), Arc::clone(parsed)).is_none() {
            self.newer_bytes += text.len();
        }
    }
}

fn illegal(why: &str) -> Error {
    Error::new(Reason::InvalidFilter, format!("filter_expression {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_expressions() {
        let all = || Ok(MessageFilter::Tags(Filter::All));
        let tags = |tags: &[&str]| {
            Ok(MessageFilter::Tags(Filter::Tags(tags.iter().map(|tag| (*tag).to_owned()).collect())))
        };
        for (expression, expected) in [
            ("*", all()),
            (" ", all()),
            ("a", tags(&["a"])),
            (" b || a||b ", tags(&["a", "b"])),
            ("a || || b", tags(&["a", "b"])),
            ("* || a", tags(&["*", "a"])),
        ] {
            assert_eq!(Filters::parse_tags(expression, TagSyntax::Strict), expected, "{expression}");
        }
        for expression in ["||", "a|b", "a\u{1}", &"x".repeat(MAX_TAGS_BYTES + 1)] {
            let error = Filters::parse_tags(expression, TagSyntax::Strict).unwrap_err();
            assert_eq!(error.reason, Reason::InvalidFilter, "{expression}");
            assert!(error.message.contains("filter_expression"));
        }
        for (expression, expected) in
            [("||", all()), ("* ||", all()), ("a|b || c\u{1}", tags(&["a|b", "c\u{1}"]))]
        {
            assert_eq!(Filters::parse_tags(expression, TagSyntax::Lenient), expected, "{expression}");
        }
    }

    #[test]
    fn sql_is_never_parsed_as_tags() {
        let expected = MessageFilter::Sql(Arc::new(SqlExpression::parse("a > 1").unwrap()));
        assert_eq!(Filters::default().parse_sql("a > 1").map(MessageFilter::Sql), Ok(expected));
        for (expression, place) in
            [("a >", "at character 4"), ("", "at character 1"), ("*", "at character 1")]
        {
            let error = Filters::default().parse_sql(expression).unwrap_err();
            assert_eq!(error.reason, Reason::InvalidFilter);
            assert!(error.message.contains(place), "{error}");
            assert!(error.message.contains("filter_expression"), "{error}");
        }
    }

    #[test]
    fn recently_used_sql_stays_in_the_bounded_cache() {
        let filters = Filters::default();
        let kept = filters.parse_sql("kept = 1").unwrap();
        for n in 0..1000 {
            filters.parse_sql(&format!("a = '{}{n}'", "x".repeat(4000))).unwrap();
            assert!(Arc::ptr_eq(&kept, &filters.parse_sql("kept = 1").unwrap()), "{n}");
            let cache = filters.cache.lock();
            let bytes = |half: &HashMap<String, _>| half.keys().map(String::len).sum::<usize>();
            assert_eq!(bytes(&cache.newer), cache.newer_bytes);
            assert!(bytes(&cache.newer).max(bytes(&cache.older)) <= HALF_CACHE_BYTES);
        }
        let cache = filters.cache.lock();
        assert!(cache.newer.len() + cache.older.len() < 200);
    }
}
