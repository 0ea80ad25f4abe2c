//! Describes the difference between two values in a bounded number of short, escaped lines.

use std::borrow::Cow;

use kvstore_tools::error::Result;
use kvstore_tools::output::{Content, Output, size, visible};
use similar::{DiffOp, DiffTag, TextDiff};

use crate::history::{DIFF_TIMEOUT, comparable};

/// Larger values are compared as bytes, because indenting can multiply a document's size.
const TEXT_BYTES_MAX: usize = 2 << 20;

/// No further block of lines starts after this many lines.
const LINES_MAX: usize = 60;

/// The limit of a block of removed or added lines, so that the removed lines cannot hide the added.
const BLOCK_LINES_MAX: usize = 30;

const CONTEXT_LINES: usize = 2;

const LINE_BYTES_MAX: usize = 160;

/// How much an excerpt shows before the first difference.
const CONTEXT_BYTES: usize = 16;

const BINARY_EXCERPT_BYTES: usize = 40;

/// Prints the indented difference. `None` stands for an absent key.
pub(super) fn print(
    old: Option<&Content>,
    new: Option<&Content>,
    output: &mut Output,
) -> Result<()> {
    describe(old, new).iter().try_for_each(|line| output.line(&format!("  {line}")))
}

fn describe(old: Option<&Content>, new: Option<&Content>) -> Vec<String> {
    if old == new {
        return old.iter().map(|_| "(the value is the same)".to_owned()).collect();
    }

    let old = old.map(bytes);
    let new = new.map(bytes);
    if old == new {
        return vec![
            "(the bytes are the same, but one value is JSON and the other raw)".to_owned(),
        ];
    }

    let (Some(old_text), Some(new_text)) = (text(old), text(new)) else {
        return compare_bytes(old, new);
    };
    if old_text == new_text {
        let note =
            if new_text.is_empty() { "(an empty value)" } else { "(only white space differs)" };
        return vec![note.to_owned()];
    }
    compare_lines(&split_lines(&old_text), &split_lines(&new_text))
}

fn bytes(content: &Content) -> &[u8] {
    match content {
        Content::Json(text) => text.as_bytes(),
        Content::Raw(bytes) => bytes,
    }
}

/// Returns the text to compare, or `None` if the value is binary or too large.
fn text(value: Option<&[u8]>) -> Option<Cow<'_, str>> {
    let value = value.unwrap_or_default();
    if value.len() > TEXT_BYTES_MAX { None } else { comparable(value) }
}

/// Unlike `str::lines`, this preserves differences in the line endings.
fn split_lines(text: &str) -> Vec<&str> {
    if text.is_empty() { Vec::new() } else { text.split('\n').collect() }
}

fn compare_lines(old: &[&str], new: &[&str]) -> Vec<String> {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_slices(old, new);
    let mut lines = Vec::new();
    for group in diff.grouped_ops(CONTEXT_LINES) {
        if !lines.is_empty() {
            lines.push("  ...".to_owned());
        }

        for (tag, removed, added) in group.iter().map(DiffOp::as_tag_tuple) {
            if tag == DiffTag::Equal {
                push_block(&mut lines, ' ', &old[removed], &[]);
            } else if lines.len() < LINES_MAX {
                push_block(&mut lines, '-', &old[removed.clone()], &new[added.clone()]);
                push_block(&mut lines, '+', &new[added], &old[removed]);
            } else {
                lines.push(
                    "(more differences follow; `kvstore get --version` prints a value)".to_owned(),
                );
                return lines;
            }
        }
    }
    lines
}

/// Appends `block`. A long line is cut to the part where it starts to differ from its counterpart.
fn push_block(lines: &mut Vec<String>, sign: char, block: &[&str], counterparts: &[&str]) {
    for (index, line) in block.iter().enumerate().take(BLOCK_LINES_MAX) {
        let counterpart = counterparts.get(index).filter(|_| line.len() > LINE_BYTES_MAX);
        let common = counterpart.map_or(0, |it| common_length(line.as_bytes(), it.as_bytes()));
        let start = line.floor_char_boundary(common.saturating_sub(CONTEXT_BYTES));
        let end = line.floor_char_boundary(start + LINE_BYTES_MAX);

        let excerpt = visible(&line[start..end], false);
        lines.push(format!(
            "{sign} {}{excerpt}{}",
            ellipsis(start > 0),
            ellipsis(end < line.len())
        ));
    }

    if block.len() > BLOCK_LINES_MAX {
        lines.push(format!("({BLOCK_LINES_MAX} of {} lines shown)", block.len()));
    }
}

/// Shows the sizes, and the bytes around the first difference.
fn compare_bytes(old: Option<&[u8]>, new: Option<&[u8]>) -> Vec<String> {
    let common = old.zip(new).map(|(old, new)| common_length(old, new));
    let start = common.unwrap_or(0).saturating_sub(CONTEXT_BYTES);

    let mut lines = Vec::new();
    for (sign, value) in [('-', old), ('+', new)] {
        let Some(value) = value else { continue };
        let end = value.len().min(start + BINARY_EXCERPT_BYTES);
        lines.push(format!(
            "{sign} {}{}{} ({})",
            ellipsis(start > 0),
            value[start..end].escape_ascii(),
            ellipsis(end < value.len()),
            size(value.len() as u64)
        ));
    }

    lines.extend(common.map(|offset| format!("(the first difference is at offset {offset})")));
    lines
}

fn common_length(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

const fn ellipsis(is_cut: bool) -> &'static str {
    if is_cut { "..." } else { "" }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of_json(old: &str, new: &str) -> Vec<String> {
        describe(Some(&Content::Json(old.to_owned())), Some(&Content::Json(new.to_owned())))
    }

    #[test]
    fn documents_are_compared_by_member_with_exact_numbers() {
        assert_eq!(
            of_json(r#"{"a":1.0}"#, r#"{"a":1}"#),
            ["  {", r#"-   "a": 1.0"#, r#"+   "a": 1"#, "  }"]
        );
        assert_eq!(of_json("[1]", "[ 1 ]"), ["(only white space differs)"]);
    }

    #[test]
    fn change_within_a_long_line_or_a_huge_value_is_visible() {
        for length in [1_000, TEXT_BYTES_MAX] {
            let padding = "€".repeat(length);
            let [old, new] = ["old", "new"].map(|word| format!("\"{padding}{word}{padding}\""));
            let lines = of_json(&old, &new);
            assert!(lines.concat().len() < 500);
            assert!(lines[0].contains("old") && lines[1].contains("new"), "{lines:?}");
        }
    }

    proptest! {
        #[test]
        fn any_difference_is_bounded_and_escaped(
            old in "(?s).{0,9}|[ab\n\r]{0,2000}|[aä€]{0,400}",
            new in "(?s).{0,9}|[ab\n\r]{0,2000}|[aä€]{0,400}",
        ) {
            let lines = describe(Some(&Content::Raw(old.into())), Some(&Content::Raw(new.into())));
            prop_assert!((1..LINES_MAX + 2 * BLOCK_LINES_MAX + 10).contains(&lines.len()));
            for line in lines {
                prop_assert!(line.len() < 3 * LINE_BYTES_MAX && !line.contains(char::is_control));
            }
        }
    }
}
