//! Spring profiles: evaluates expressions such as `a & !b`, and orders the active profiles by
//! precedence.

use std::collections::HashMap;

/// Maximum nesting depth of an expression.
const DEPTH_MAX: usize = 32;

/// The characters that separate the profile names in an expression.
const OPERATORS: [char; 5] = ['!', '&', '|', '(', ')'];

/// Evaluates `expression` against the `active` profiles. Supports names, `!`, `&`, `|` and
/// parentheses. As in Spring, mixing `&` and `|` requires parentheses.
pub(super) fn holds(expression: &str, active: &[String]) -> Result<bool, String> {
    let mut reader = Reader { rest: expression.trim(), active };
    match reader.chain(0) {
        Some(value) if reader.rest.is_empty() => Ok(value),
        _ => Err(
            "is not a profile expression: use names with !, & or |, and parentheses to mix & and |"
                .to_owned(),
        ),
    }
}

/// True if `profile` is one of the names in `expression`.
pub(super) fn mentions(expression: &str, profile: &str) -> bool {
    expression.split(OPERATORS).any(|name| name.trim() == profile)
}

struct Reader<'a> {
    rest: &'a str,
    active: &'a [String],
}

impl Reader<'_> {
    fn take(&mut self, mark: char) -> bool {
        let found = self.rest.strip_prefix(mark);
        self.rest = found.unwrap_or(self.rest).trim_start();
        found.is_some()
    }

    /// Evaluates a sequence of terms joined by the same operator.
    fn chain(&mut self, depth: usize) -> Option<bool> {
        let mut value = self.term(depth)?;
        let operator = self.rest.chars().next().filter(|c| matches!(c, '&' | '|'));
        while let Some(operator) = operator.filter(|_| !self.rest.is_empty()) {
            if !self.take(operator) {
                break;
            }
            let next = self.term(depth)?;
            value = if operator == '&' { value && next } else { value || next };
        }
        Some(value)
    }

    fn term(&mut self, depth: usize) -> Option<bool> {
        if depth > DEPTH_MAX {
            return None;
        }
        if self.take('!') {
            return self.term(depth + 1).map(|value| !value);
        }
        if self.take('(') {
            let value = self.chain(depth + 1)?;
            return self.take(')').then_some(value);
        }
        let end = self.rest.find(OPERATORS).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        let name = name.trim();
        (!name.is_empty()).then(|| self.active.iter().any(|active| active == name))
    }
}

/// Returns the active profiles, lowest precedence first. The `included` list comes before the
/// `active` list. A profile that names a Spring profile group is followed by the group's members.
pub(super) fn expand(
    included: &[String],
    active: &[String],
    groups: &HashMap<String, Vec<String>>,
) -> Vec<String> {
    let mut open: Vec<&String> = active.iter().rev().chain(included.iter().rev()).collect();
    let mut on: Vec<String> = Vec::new();
    while let Some(next) = open.pop() {
        if !on.contains(next) {
            on.push(next.clone());
            open.extend(groups.get(next).into_iter().flatten().rev());
        }
    }
    on
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn expressions_hold_as_in_spring() {
        let active = names("a b");
        for (expression, value) in [
            ("a", true),
            ("c", false),
            ("!a", false),
            ("! c", true),
            ("a & b", true),
            ("a&!b", false),
            ("c | b", true),
            ("c | (a & !b)", false),
            ("!(c | d)", true),
            ("a & b & c", false),
        ] {
            assert_eq!(holds(expression, &active), Ok(value), "{expression}");
        }
        for expression in ["", "a & b | c", "a &", "(a", "a)", "& a", "()", "a b!"] {
            assert!(holds(expression, &active).is_err(), "{expression}");
        }
        assert!(holds(&"(".repeat(100_000), &active).is_err());
    }

    #[test]
    fn groups_follow_their_name_and_includes_come_first() {
        let groups = [("prod", "db mq"), ("db", "prod disk")];
        let groups = groups.map(|(name, members)| (name.to_owned(), names(members))).into();
        assert_eq!(
            expand(&names("base"), &names("prod x"), &groups),
            names("base prod db disk mq x")
        );
    }

    proptest! {
        #[test]
        fn evaluating_arbitrary_text_never_panics(text in "[ab !&|()]{0,40}") {
            let _ = holds(&text, &names("a"));
        }

        /// Negating a valid expression inverts its result.
        #[test]
        fn a_negation_is_the_opposite(text in "[ab!&|()]{1,12}", active in "a?") {
            let active = names(&active);
            if let Ok(value) = holds(&text, &active) {
                prop_assert_eq!(holds(&format!("!({text})"), &active), Ok(!value));
            }
        }
    }
}
