//! Parses filter expressions of receive calls and subscriptions.
//!
//! Each receive call uses its own filter, even if other consumers of the group use another one. Messages that it
//! filters out are settled for the whole group.

use std::collections::HashMap;
use std::sync::Arc;

use mainstay_messaging::Filter;
use mainstay_messaging::sql::Expression;
use mainstay_proto::rocketmq::{Code, FilterExpression, FilterType};
use parking_lot::Mutex;

use super::limits::MAX_PROPERTY_BYTES;
use super::refusal::{Checked, Refusal};

const ANY: &str = "*";
const OR: &str = "||";
/// Long enough for the longest tag that a message can have.
const MAX_TAGS_BYTES: usize = MAX_PROPERTY_BYTES;
/// Bytes of SQL expressions kept in each of the two halves of the cache.
const HALF_CACHE_BYTES: usize = 256 << 10;

/// The messages that a consumer asks for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum MessageFilter {
    /// Evaluated by the state machine.
    Tags(Filter),
    /// A condition on message properties, evaluated outside of the state machine.
    Sql(Arc<Expression>),
}

/// Parses filter expressions and caches recent SQL, so that polls do not parse it again.
#[derive(Debug, Default)]
pub(crate) struct Filters {
    cache: Mutex<Cache>,
}

/// Once `newer` is full, it replaces `older`.
#[derive(Debug, Default)]
struct Cache {
    newer: HashMap<String, Arc<Expression>>,
    older: HashMap<String, Arc<Expression>>,
    newer_bytes: usize,
}

impl Filters {
    /// Parses `*`, an empty expression, tags joined by `||`, or SQL.
    ///
    /// # Errors
    /// `ILLEGAL_FILTER_EXPRESSION`, for SQL with the position of the error.
    pub(crate) fn parse(&self, expression: Option<&FilterExpression>) -> Checked<MessageFilter> {
        let Some(expression) = expression else { return Ok(MessageFilter::Tags(Filter::All)) };
        let FilterExpression { r#type, expression } = expression;
        match FilterType::try_from(*r#type) {
            Ok(FilterType::Tag | FilterType::Unspecified) => {
                parse_tags(expression.trim()).map(MessageFilter::Tags)
            }
            Ok(FilterType::Sql) => self.parse_sql(expression).map(MessageFilter::Sql),
            Err(unknown) => Err(illegal(&format!("type is unknown: {unknown}"))),
        }
    }

    pub(super) fn parse_sql(&self, text: &str) -> Checked<Arc<Expression>> {
        if let Some(known) = self.cache.lock().get(text) {
            return Ok(known);
        }
        let parsed = Expression::parse(text).map_err(|error| illegal(&format!("is not SQL: {error}")))?;
        let parsed = Arc::new(parsed);
        self.cache.lock().insert(text, &parsed);
        Ok(parsed)
    }
}

impl Cache {
    fn get(&mut self, text: &str) -> Option<Arc<Expression>> {
        if let Some(known) = self.newer.get(text) {
            return Some(Arc::clone(known));
        }
        let known = self.older.remove(text)?;
        self.insert(text, &known);
        Some(known)
    }

    fn insert(&mut self, text: &str, parsed: &Arc<Expression>) {
        if self.newer_bytes + text.len() > HALF_CACHE_BYTES {
            self.older = std::mem::take(&mut self.newer);
            self.newer_bytes = 0;
        }
        if self.newer.insert(text.to_owned(), Arc::clone(parsed)).is_none() {
            self.newer_bytes += text.len();
        }
    }
}

fn parse_tags(expression: &str) -> Checked<Filter> {
    if expression.is_empty() || expression == ANY {
        return Ok(Filter::All);
    }
    if expression.len() > MAX_TAGS_BYTES {
        return Err(illegal(&format!("is longer than {MAX_TAGS_BYTES} bytes")));
    }
    let mut tags: Vec<String> =
        expression.split(OR).map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect();
    if let Some(bad) = tags.iter().find(|tag| tag.contains('|') || tag.chars().any(char::is_control)) {
        return Err(illegal(&format!("contains the illegal tag '{}'", bad.escape_debug())));
    }
    if tags.is_empty() {
        return Err(illegal("contains no tag"));
    }
    tags.sort_unstable();
    tags.dedup();
    Ok(Filter::Tags(tags))
}

fn illegal(why: &str) -> Refusal {
    Refusal::new(Code::IllegalFilterExpression, format!("filter_expression {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(kind: FilterType, expression: &str) -> Checked<MessageFilter> {
        let expression = FilterExpression { r#type: kind as i32, expression: expression.to_owned() };
        Filters::default().parse(Some(&expression))
    }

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
            assert_eq!(parsed(FilterType::Tag, expression), expected, "{expression}");
        }
        for expression in ["||", "a|b", "a\u{1}", &"x".repeat(MAX_TAGS_BYTES + 1)] {
            let refusal = parsed(FilterType::Tag, expression).unwrap_err();
            assert_eq!(refusal.code, Code::IllegalFilterExpression, "{expression}");
            assert!(refusal.message.contains("filter_expression"));
        }
        assert_eq!(Filters::default().parse(None), all());
        assert_eq!(parsed(FilterType::Unspecified, "*"), all());
    }

    #[test]
    fn sql_is_never_parsed_as_tags() {
        let expected = MessageFilter::Sql(Arc::new(Expression::parse("a > 1").unwrap()));
        assert_eq!(parsed(FilterType::Sql, "a > 1"), Ok(expected));
        for (expression, place) in
            [("a >", "at character 4"), ("", "at character 1"), ("*", "at character 1")]
        {
            let refusal = parsed(FilterType::Sql, expression).unwrap_err();
            assert_eq!(refusal.code, Code::IllegalFilterExpression);
            assert!(refusal.message.contains(place), "{refusal}");
            assert!(refusal.message.contains("filter_expression"), "{refusal}");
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
