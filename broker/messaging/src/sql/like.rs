//! Patterns of `LIKE`: `%` matches any text, `_` any single character.
//!
//! A pattern is split at its `%` into pieces. The first piece must match the start of the text, and the last one its
//! end. Each of the others is matched at the earliest position, because that leaves the most text for the remaining
//! pieces.

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LikePattern {
    first: Piece,
    /// The pieces between two `%`.
    middle: Vec<Piece>,
    /// `None` if the pattern has no `%`.
    last: Option<Piece>,
}

/// A part of the pattern without `%`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Text(Box<str>),
    /// `None` matches any single character.
    Wildcards(Box<[Option<char>]>),
}

/// The escape character is at the end, or before a character that needs no escaping.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BadEscape;

impl LikePattern {
    /// # Errors
    /// When `escape` is not followed by `%`, `_` or itself.
    pub(super) fn new(pattern: &str, escape: Option<char>) -> Result<Self, BadEscape> {
        let mut pieces = vec![Vec::new()];
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            let matcher = if Some(character) == escape {
                let freed =
                    characters.next().filter(|next| matches!(next, '%' | '_') || Some(*next) == escape);
                Some(freed.ok_or(BadEscape)?)
            } else if character == '%' {
                pieces.push(Vec::new());
                continue;
            } else {
                (character != '_').then_some(character)
            };
            if let Some(piece) = pieces.last_mut() {
                piece.push(matcher);
            }
        }
        let mut pieces = pieces.into_iter().map(Piece::new);
        let first = pieces.next().unwrap_or(Piece::Text("".into()));
        let last = pieces.next_back();
        Ok(Self { first, middle: pieces.collect(), last })
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        let Some(mut rest) = self.first.after_start(text) else { return false };
        let Some(last) = &self.last else { return rest.is_empty() };
        for piece in &self.middle {
            let Some(after) = piece.after_first(rest) else { return false };
            rest = after;
        }
        last.is_end(rest)
    }
}

impl Piece {
    fn new(matchers: Vec<Option<char>>) -> Self {
        let text: Option<String> = matchers.iter().copied().collect();
        text.map_or_else(|| Self::Wildcards(matchers.into()), |text| Self::Text(text.into()))
    }

    /// The text after the piece, if the text starts with it.
    fn after_start<'a>(&self, text: &'a str) -> Option<&'a str> {
        match self {
            Self::Text(piece) => text.strip_prefix(&**piece),
            Self::Wildcards(piece) => {
                let mut rest = text.chars();
                let fits = piece.iter().all(|wanted| {
                    rest.next().is_some_and(|character| wanted.is_none_or(|wanted| wanted == character))
                });
                fits.then_some(rest.as_str())
            }
        }
    }

    /// The text after the first match of the piece.
    fn after_first<'a>(&self, text: &'a str) -> Option<&'a str> {
        match self {
            Self::Text(piece) => text.find(&**piece).map(|at| &text[at + piece.len()..]),
            Self::Wildcards(_) => text.char_indices().find_map(|(at, _)| self.after_start(&text[at..])),
        }
    }

    fn is_end(&self, text: &str) -> bool {
        match self {
            Self::Text(piece) => text.ends_with(&**piece),
            Self::Wildcards(piece) => {
                let mut rest = text.chars();
                piece.iter().rev().all(|wanted| {
                    rest.next_back().is_some_and(|character| wanted.is_none_or(|wanted| wanted == character))
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        for (pattern, fits, misses) in [
            ("", &[""][..], &["a"][..]),
            ("abc", &["abc"], &["", "ab", "abcd", "ABC"]),
            ("%", &["", "a", "ab\nc"], &[]),
            ("a%", &["a", "ab"], &["", "ba"]),
            ("%a", &["a", "ba"], &["", "ab"]),
            ("%a%", &["a", "bab"], &["", "b"]),
            ("a%a", &["aa", "aba"], &["a", "ab"]),
            ("_", &["a", "ü", "日"], &["", "ab"]),
            ("a_c", &["abc", "aüc"], &["ac", "abbc"]),
            ("_%_", &["ab", "abc"], &["", "a"]),
            ("%ab%ab%", &["abab", "xabyabz"], &["aba", "ab"]),
            ("%a_b%c", &["aaxbc", "axbyc"], &["abc", "axb"]),
            ("%%%", &["", "x"], &[]),
        ] {
            let pattern = LikePattern::new(pattern, None).unwrap();
            fits.iter().for_each(|text| assert!(pattern.matches(text), "{pattern:?} {text}"));
            misses.iter().for_each(|text| assert!(!pattern.matches(text), "{pattern:?} {text}"));
        }
    }

    #[test]
    fn escapes() {
        let percent = LikePattern::new("1!%!_!!%", Some('!')).unwrap();
        assert!(percent.matches("1%_!") && percent.matches("1%_!x"));
        assert!(!percent.matches("1x_!") && !percent.matches("1%x!"));
        assert!(
            LikePattern::new("1\\%", None).unwrap().matches("1\\x"),
            "there is no default escape character"
        );
        assert!(LikePattern::new("%%", Some('%')).unwrap().matches("%"));
        for bad in ["a!", "!a", "!!!"] {
            assert_eq!(LikePattern::new(bad, Some('!')), Err(BadEscape));
        }
    }

    #[test]
    fn long_patterns_and_texts_are_matched_quickly() {
        let pattern = LikePattern::new(&format!("%{}b%", "a".repeat(2000)), None).unwrap();
        assert!(!pattern.matches(&"a".repeat(16_000)));
        let many = LikePattern::new(&"%a".repeat(2000), None).unwrap();
        assert!(!many.matches(&"b".repeat(16_000)) && many.matches(&"a".repeat(2000)));
    }
}
