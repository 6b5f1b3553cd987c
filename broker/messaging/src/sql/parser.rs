//! Parses an expression by recursive descent.
//!
//! Operators by increasing precedence: OR, AND, NOT, equality and IS NULL, other comparisons, signs. The recursion
//! depth is limited, so hostile input cannot overflow the stack.

use super::error::{SqlError, SqlProblem};
use super::lexer::{Lexer, SqlToken, Symbol};
use super::number::Number;
use super::tree::{Comparison, Node, ValueKind};
use super::{MAX_DEPTH, MAX_EXPRESSION_BYTES};

const RESERVED: [&str; 12] = [
    "NOT",
    "AND",
    "OR",
    "BETWEEN",
    "IN",
    "TRUE",
    "FALSE",
    "NULL",
    "IS",
    "CONTAINS",
    "STARTSWITH",
    "ENDSWITH",
];

const OPERAND: &str = "a property, a literal, NOT or '('";

pub(super) fn parse(text: &str) -> Result<Node, SqlError> {
    if text.len() > MAX_EXPRESSION_BYTES {
        let problem = SqlProblem::TooLong { bytes: text.len(), limit: MAX_EXPRESSION_BYTES };
        return Err(SqlError { column: 1, problem });
    }
    let mut lexer = Lexer::new(text);
    let (at, token) = lexer.next()?;
    let mut parser = Parser { lexer, at, token, depth: 0 };
    let condition = parser.disjunction(at)?;
    let condition = parser.condition(condition, at)?;
    match parser.token {
        SqlToken::End => Ok(condition),
        _ => Err(parser.unexpected("AND, OR or the end of the expression")),
    }
}

pub(super) struct Parser<'a> {
    lexer: Lexer<'a>,
    /// The position of the current token.
    pub(super) at: usize,
    token: SqlToken<'a>,
    depth: usize,
}

pub(super) type Parsed<T = Node> = Result<T, SqlError>;

impl<'a> Parser<'a> {
    fn advance(&mut self) -> Parsed<SqlToken<'a>> {
        let (at, token) = self.lexer.next()?;
        self.at = at;
        Ok(std::mem::replace(&mut self.token, token))
    }

    fn is_word(&self, wanted: &str) -> bool {
        matches!(self.token, SqlToken::Word(word) if word.eq_ignore_ascii_case(wanted))
    }

    pub(super) fn take_word(&mut self, wanted: &str) -> Parsed<bool> {
        let there = self.is_word(wanted);
        if there {
            self.advance()?;
        }
        Ok(there)
    }

    pub(super) fn take_symbol(&mut self, wanted: Symbol) -> Parsed<bool> {
        let there = self.token == SqlToken::Symbol(wanted);
        if there {
            self.advance()?;
        }
        Ok(there)
    }

    pub(super) fn expect_symbol(&mut self, wanted: Symbol, expected: &'static str) -> Parsed<()> {
        if self.take_symbol(wanted)? { Ok(()) } else { Err(self.unexpected(expected)) }
    }

    pub(super) fn unexpected(&self, expected: &'static str) -> SqlError {
        let found = match &self.token {
            SqlToken::Word(word) => format!("'{}'", shortened(word)),
            SqlToken::Text(text) => format!("the text '{}'", shortened(text)),
            SqlToken::Integer(number) => format!("the number {number}"),
            SqlToken::Float(number) => format!("the number {number}"),
            SqlToken::Symbol(symbol) => format!("'{}'", symbol.as_str()),
            SqlToken::End => "the end of the expression".to_owned(),
        };
        self.error(self.at, SqlProblem::Unexpected { expected, found })
    }

    fn error(&self, at: usize, problem: SqlProblem) -> SqlError {
        self.lexer.error(at, problem)
    }

    pub(super) fn mismatch(&self, at: usize, what: &'static str) -> SqlError {
        self.error(at, SqlProblem::Mismatch(what))
    }

    fn enter_level(&mut self) -> Parsed<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.error(self.at, SqlProblem::TooDeep { limit: MAX_DEPTH }));
        }
        Ok(())
    }

    /// Checks that `node`, which starts at `at`, is a condition.
    fn condition(&self, node: Node, at: usize) -> Parsed {
        match node.kind() {
            ValueKind::Boolean | ValueKind::Null | ValueKind::Property => Ok(node),
            ValueKind::Text => Err(self.mismatch(at, "a text is not a condition")),
            ValueKind::Number => Err(self.mismatch(at, "a number is not a condition")),
        }
    }

    fn disjunction(&mut self, at: usize) -> Parsed {
        self.chain("OR", at, Node::Or, Self::conjunction)
    }

    fn conjunction(&mut self, at: usize) -> Parsed {
        self.chain("AND", at, Node::And, Self::negation)
    }

    fn chain(
        &mut self,
        word: &'static str,
        at: usize,
        joined: impl FnOnce(Vec<Node>) -> Node,
        mut part: impl FnMut(&mut Self, usize) -> Parsed,
    ) -> Parsed {
        let first = part(self, at)?;
        if !self.is_word(word) {
            return Ok(first);
        }
        let mut parts = vec![self.condition(first, at)?];
        while self.take_word(word)? {
            let at = self.at;
            let next = part(self, at)?;
            parts.push(self.condition(next, at)?);
        }
        Ok(joined(parts))
    }

    fn negation(&mut self, at: usize) -> Parsed {
        if !self.take_word("NOT")? {
            return self.equality(at);
        }
        self.enter_level()?;
        let at = self.at;
        let node = self.negation(at)?;
        let node = self.condition(node, at)?;
        self.depth -= 1;
        Ok(Node::Not(Box::new(node)))
    }

    fn equality(&mut self, at: usize) -> Parsed {
        let depth = self.depth;
        let mut left = self.relation()?;
        loop {
            let by = match self.token {
                SqlToken::Symbol(Symbol::Equal) => Some(Comparison::Equal),
                SqlToken::Symbol(Symbol::Unequal) => Some(Comparison::Unequal),
                SqlToken::Word(word) if word.eq_ignore_ascii_case("IS") => None,
                _ => break,
            };
            self.enter_level()?;
            self.advance()?;
            left = match by {
                Some(by) => {
                    let right_at = self.at;
                    let right = self.relation()?;
                    self.check_equal(&left, at, &right, right_at)?;
                    Node::Compare { left: Box::new(left), by, right: Box::new(right) }
                }
                None => {
                    let negated = self.take_word("NOT")?;
                    if !self.take_word("NULL")? {
                        return Err(self.unexpected(if negated { "NULL" } else { "NULL or NOT NULL" }));
                    }
                    Node::IsNull(Box::new(left)).negated_if(negated)
                }
            };
        }
        self.depth = depth;
        Ok(left)
    }

    fn check_equal(&self, left: &Node, left_at: usize, right: &Node, right_at: usize) -> Parsed<()> {
        match (left.kind(), right.kind()) {
            (ValueKind::Null, _) => Err(self.mismatch(left_at, NULL_COMPARED)),
            (_, ValueKind::Null) => Err(self.mismatch(right_at, NULL_COMPARED)),
            (ValueKind::Boolean, ValueKind::Text | ValueKind::Number)
            | (ValueKind::Text | ValueKind::Number, ValueKind::Boolean) => {
                Err(self
                    .mismatch(right_at, "a condition can only be compared with conditions and properties"))
            }
            _ => Ok(()),
        }
    }

    /// An operand, or a comparison other than equality.
    fn relation(&mut self) -> Parsed {
        let at = self.at;
        let left = self.operand()?;
        let by = match self.token {
            SqlToken::Symbol(Symbol::Less) => Comparison::Less,
            SqlToken::Symbol(Symbol::LessOrEqual) => Comparison::LessOrEqual,
            SqlToken::Symbol(Symbol::Greater) => Comparison::Greater,
            SqlToken::Symbol(Symbol::GreaterOrEqual) => Comparison::GreaterOrEqual,
            _ => return self.keyword_comparison(left, at),
        };
        self.check_ordered(&left, at)?;
        self.advance()?;
        let right = self.ordered()?;
        Ok(Node::Compare { left: Box::new(left), by, right: Box::new(right) })
    }

    pub(super) fn ordered(&mut self) -> Parsed {
        let at = self.at;
        let node = self.operand()?;
        self.check_ordered(&node, at)?;
        Ok(node)
    }

    pub(super) fn check_ordered(&self, node: &Node, at: usize) -> Parsed<()> {
        match node.kind() {
            ValueKind::Property | ValueKind::Text | ValueKind::Number => Ok(()),
            ValueKind::Boolean => Err(self.mismatch(at, "conditions have no order")),
            ValueKind::Null => Err(self.mismatch(at, NULL_COMPARED)),
        }
    }

    pub(super) fn text(&mut self, expected: &'static str) -> Parsed<String> {
        let SqlToken::Text(text) = self.token else { return Err(self.unexpected(expected)) };
        self.advance()?;
        Ok(text.replace("''", "'"))
    }

    fn operand(&mut self) -> Parsed {
        let at = self.at;
        let negative = self.token == SqlToken::Symbol(Symbol::Minus);
        if !negative && self.token != SqlToken::Symbol(Symbol::Plus) {
            return self.primary(false);
        }
        self.enter_level()?;
        self.advance()?;
        let node = match self.token {
            SqlToken::Symbol(Symbol::Minus | Symbol::Plus) => self.operand()?,
            _ => self.primary(negative)?,
        };
        self.depth -= 1;
        match node {
            Node::Number(number) if negative => Ok(Node::Number(number.negated())),
            Node::Property(_) | Node::Negated(_) if negative => Ok(Node::Negated(Box::new(node))),
            Node::Number(_) | Node::Property(_) | Node::Negated(_) => Ok(node),
            _ => Err(self.mismatch(at, "a sign needs a number or a property after it")),
        }
    }

    /// `negative` is true after a minus. Only then may an integer be 2^63.
    fn primary(&mut self, negative: bool) -> Parsed {
        match self.token {
            SqlToken::Text(_) => self.text(OPERAND).map(|text| Node::Text(text.into())),
            SqlToken::Integer(number) => {
                let number = self.whole(number, negative)?;
                self.advance()?;
                Ok(Node::Number(number))
            }
            SqlToken::Float(number) => {
                self.advance()?;
                Ok(Node::Number(Number::Float(number)))
            }
            SqlToken::Symbol(Symbol::Open) => self.parenthesized(),
            SqlToken::Word(word) => {
                let node = match RESERVED.iter().find(|reserved| word.eq_ignore_ascii_case(reserved)) {
                    None => Node::Property(word.into()),
                    Some(&"TRUE") => Node::Boolean(true),
                    Some(&"FALSE") => Node::Boolean(false),
                    Some(&"NULL") => Node::Null,
                    Some(_) => return Err(self.unexpected(OPERAND)),
                };
                self.advance()?;
                Ok(node)
            }
            SqlToken::Symbol(_) | SqlToken::End => Err(self.unexpected(OPERAND)),
        }
    }

    fn whole(&self, number: u64, negative: bool) -> Parsed<Number> {
        match i64::try_from(number) {
            Ok(number) => Ok(Number::Integer(number)),
            // With the minus, the number fits into an `i64` again.
            Err(_) if negative => Ok(Number::Float(number as f64)),
            Err(_) => Err(self.error(self.at, SqlProblem::NumberOutOfRange)),
        }
    }

    fn parenthesized(&mut self) -> Parsed {
        self.enter_level()?;
        self.advance()?;
        let node = self.disjunction(self.at)?;
        self.expect_symbol(Symbol::Close, "an operator or ')'")?;
        self.depth -= 1;
        Ok(node)
    }
}

const NULL_COMPARED: &str = "NULL can only be compared with IS NULL and IS NOT NULL";

/// The start of a text, for errors.
fn shortened(text: &str) -> String {
    const SHOWN: usize = 32;
    let mut shown: String = text.chars().take(SHOWN).flat_map(char::escape_debug).collect();
    if text.chars().nth(SHOWN).is_some() {
        shown.push('…');
    }
    shown
}

impl Symbol {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "(",
            Self::Close => ")",
            Self::Comma => ",",
            Self::Plus => "+",
            Self::Minus => "-",
            Self::Equal => "=",
            Self::Unequal => "<>",
            Self::Less => "<",
            Self::LessOrEqual => "<=",
            Self::Greater => ">",
            Self::GreaterOrEqual => ">=",
        }
    }
}
