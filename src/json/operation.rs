//! Parses the operations of a JSON Patch (RFC 6902).

use std::ops::Range;

use crate::scan::{Cursor, skip_space};
use crate::string::unquote;
use crate::{DEPTH_MAX, OPERATIONS_MAX, ParseError, Pointer, syntax};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) path: Pointer,
    pub(crate) action: Action,
}

/// What an operation does at its path. Values are spans of the patch's text.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Add(Range<usize>),
    Remove,
    Replace(Range<usize>),
    Move(Pointer),
    Copy(Pointer),
    Test(Range<usize>),
}

pub(crate) fn parse(text: &str) -> Result<Vec<Operation>, ParseError> {
    // Values are two levels down, inside the array and an operation.
    syntax::validate(text, DEPTH_MAX + 2)?;
    let text = text.as_bytes();
    let mut cursor = Cursor::enter(text, skip_space(text, 0))
        .filter(|cursor| !cursor.is_object)
        .ok_or(ParseError::new("a JSON Patch must be an array of operations"))?;
    let mut operations = Vec::new();
    while let Some(item) = cursor.next_item() {
        if item.index == OPERATIONS_MAX {
            return Err(ParseError::new("a JSON Patch may have at most 1,000 operations"));
        }
        let operation;
        (operation, cursor.at) = Operation::parse(text, item.value).map_err(|message| {
            ParseError { operation: item.index.try_into().ok(), ..ParseError::new(message) }
        })?;
        operations.push(operation);
    }
    Ok(operations)
}

impl Operation {
    /// Returns the operation at `at` and its end.
    fn parse(text: &[u8], at: usize) -> Result<(Self, usize), &'static str> {
        let mut cursor = Cursor::enter(text, at)
            .filter(|cursor| cursor.is_object)
            .ok_or("an operation must be an object")?;
        let (mut op, mut path, mut from, mut value) = (None, None, None, None);
        while let Some(item) = cursor.next_item() {
            cursor.skip_value();
            let span = match &*unquote(item.name) {
                b"op" => &mut op,
                b"path" => &mut path,
                b"from" => &mut from,
                b"value" => &mut value,
                _ => continue,
            };
            if span.replace(item.value..cursor.at).is_some() {
                return Err(r#""op", "path", "from" and "value" may each appear only once"#);
            }
        }
        let string = |span: Option<Range<usize>>| {
            span.map(|span| &text[span]).filter(|value| value.starts_with(b"\"")).map(unquote)
        };
        let pointer = |span, missing: &'static str| {
            let content = string(span).ok_or(missing)?;
            let content =
                str::from_utf8(&content).or(Err("a pointer contains a lone surrogate"))?;
            Pointer::parse(content).map_err(|error| error.message)
        };
        let from = pointer(from, r#""from" is missing or not a string"#);
        let value = value.ok_or(r#""value" is missing"#);
        let action = match string(op).as_deref() {
            Some(b"add") => Action::Add(value?),
            Some(b"remove") => Action::Remove,
            Some(b"replace") => Action::Replace(value?),
            Some(b"move") => Action::Move(from?),
            Some(b"copy") => Action::Copy(from?),
            Some(b"test") => Action::Test(value?),
            _ => return Err(r#""op" must be add, remove, replace, move, copy or test"#),
        };
        let path = pointer(path, r#""path" is missing or not a string"#)?;
        match &action {
            Action::Remove if path.tokens().is_empty() => {
                Err("a patch cannot remove the whole document; delete the key instead")
            }
            Action::Move(from) if path.is_below(from) => Err("a value cannot move into itself"),
            _ => Ok((Self { path, action }, cursor.end())),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self.action {
            Action::Add(_) => "add",
            Action::Remove => "remove",
            Action::Replace(_) => "replace",
            Action::Move(_) => "move",
            Action::Copy(_) => "copy",
            Action::Test(_) => "test",
        }
    }

    /// Returns the `from` of a move or a copy.
    pub(crate) fn source(&self) -> Option<&Pointer> {
        match &self.action {
            Action::Move(from) | Action::Copy(from) => Some(from),
            _ => None,
        }
    }
}
