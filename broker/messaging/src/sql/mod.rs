//! SQL92 filter expressions on message properties. A message matches if the expression is true, but not if it is false
//! or unknown.
//!
//! - Names are properties: letters, digits, `_` and `$`, not starting with a digit, and case-sensitive. A missing
//!   property is `NULL`. Keywords are not case-sensitive.
//! - Literals: `'text'` with quotes doubled inside, integers with an optional `L`, decimals, `TRUE`, `FALSE`.
//! - `=`, `<>` or `!=`, `<`, `<=`, `>`, `>=`, `[NOT] BETWEEN low AND high`, `IS [NOT] NULL`, `[NOT] IN ('a', 'b')`,
//!   `[NOT] LIKE 'a%' [ESCAPE 'c']`, `[NOT] CONTAINS 'a'`, `[NOT] STARTSWITH 'a'`, `[NOT] ENDSWITH 'a'`.
//! - Comparisons bind tighter than `NOT`, then come `AND` and `OR`. Parentheses are allowed.
//! - Comments: `-- to the end of the line` and `/* between */`.
//!
//! Property values are text:
//!
//! - Compared with a number, they are read as numbers.
//! - Compared with `TRUE` or `FALSE`, `true` in any case is true, and all other text is false. A property on its own is
//!   compared with `TRUE`.
//! - `=` and `<>` compare two properties as text. The order of two properties is that of numbers. With a text literal
//!   on one side, the order is that of text, by character.
//!
//! A comparison is unknown if one side is `NULL`, or if a number is compared with text that is not a number. Searching
//! for empty text with `CONTAINS`, `STARTSWITH` or `ENDSWITH` is also unknown. `NOT`, `AND` and `OR` follow
//! three-valued logic.
//!
//! Parsing needs stack for [`MAX_DEPTH`] levels at most, and evaluation allocates no memory.

mod error;
mod evaluate;
mod lexer;
mod like;
mod number;
mod parser;
mod predicate;
mod tree;

pub use error::{SqlError, SqlProblem};

use tree::Node;

/// Maximum length of an expression, in bytes.
pub const MAX_EXPRESSION_BYTES: usize = 16 * 1024;
/// Maximum nesting depth of parentheses, `NOT`, signs and chained comparisons.
pub const MAX_DEPTH: usize = 64;

/// The properties of a message.
pub trait Properties {
    /// The value of a property. `None` if the message does not have it.
    fn property(&self, name: &str) -> Option<&str>;
}

/// A parsed expression.
#[derive(Debug, Clone, PartialEq)]
pub struct SqlExpression {
    condition: Node,
}

impl SqlExpression {
    /// # Errors
    /// When the text is not a condition, or exceeds a limit. The error contains the position and what was expected.
    pub fn parse(text: &str) -> Result<Self, SqlError> {
        parser::parse(text).map(|condition| Self { condition })
    }

    /// Whether a message with these properties matches.
    pub fn matches(&self, properties: &impl Properties) -> bool {
        evaluate::condition(&self.condition, properties) == Some(true)
    }

    /// Whether the expression refers to this property.
    pub fn names(&self, property: &str) -> bool {
        self.condition.names(property)
    }
}

#[cfg(test)]
mod tests;
