//! The syntax tree.

use super::like::LikePattern;
use super::number::Number;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Node {
    Property(Box<str>),
    Text(Box<str>),
    Number(Number),
    Boolean(bool),
    Null,
    /// The negative value of a property. Negative literals are numbers.
    Negated(Box<Node>),
    Not(Box<Node>),
    /// At least two.
    And(Vec<Node>),
    /// At least two.
    Or(Vec<Node>),
    Compare {
        left: Box<Node>,
        by: Comparison,
        right: Box<Node>,
    },
    Between {
        value: Box<Node>,
        low: Box<Node>,
        high: Box<Node>,
    },
    IsNull(Box<Node>),
    In {
        property: Box<str>,
        /// Sorted.
        texts: Vec<Box<str>>,
    },
    Like {
        value: Box<Node>,
        pattern: LikePattern,
    },
    Search {
        value: Box<Node>,
        place: SearchPosition,
        text: Box<str>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Where a text must occur in the value of a property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchPosition {
    Anywhere,
    Start,
    End,
}

/// The type of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueKind {
    /// Text that is converted to the type of the other operand.
    Property,
    Text,
    Number,
    Boolean,
    Null,
}

impl Node {
    pub(super) const fn kind(&self) -> ValueKind {
        match self {
            Self::Property(_) => ValueKind::Property,
            Self::Text(_) => ValueKind::Text,
            Self::Number(_) | Self::Negated(_) => ValueKind::Number,
            Self::Null => ValueKind::Null,
            Self::Boolean(_)
            | Self::Not(_)
            | Self::And(_)
            | Self::Or(_)
            | Self::Compare { .. }
            | Self::Between { .. }
            | Self::IsNull(_)
            | Self::In { .. }
            | Self::Like { .. }
            | Self::Search { .. } => ValueKind::Boolean,
        }
    }

    pub(super) fn negated_if(self, negated: bool) -> Self {
        if negated { Self::Not(Box::new(self)) } else { self }
    }

    pub(super) fn names(&self, wanted: &str) -> bool {
        match self {
            Self::Property(name) => **name == *wanted,
            Self::In { property, .. } => **property == *wanted,
            Self::Text(_) | Self::Number(_) | Self::Boolean(_) | Self::Null => false,
            Self::Negated(node) | Self::Not(node) | Self::IsNull(node) => node.names(wanted),
            Self::And(nodes) | Self::Or(nodes) => nodes.iter().any(|node| node.names(wanted)),
            Self::Compare { left, right, .. } => left.names(wanted) || right.names(wanted),
            Self::Between { value, low, high } => [value, low, high].iter().any(|node| node.names(wanted)),
            Self::Like { value, .. } | Self::Search { value, .. } => value.names(wanted),
        }
    }
}
