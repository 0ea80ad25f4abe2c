//! A pull parser for JSON bodies. `serde_json` parses the tokens, but its visitors cannot look ahead,
//! so they would need a second pass to keep the text of a number or a document.

use kvstore_core::error::{Error, Reason, Result};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::rest::fields::Text;

#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    /// The text that has not been read.
    pub(crate) rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn is_at(self, token: &str) -> bool {
        self.rest[self.space()..].starts_with(token.as_bytes())
    }

    /// Consumes `token` if it comes next.
    pub(crate) fn take(&mut self, token: &str) -> bool {
        let is_next = self.is_at(token);
        if is_next {
            self.rest = &self.rest[self.space() + token.len()..];
        }
        is_next
    }

    /// Reads any value as it is written. Does not recurse, so any depth is safe.
    pub(crate) fn raw(&mut self) -> Result<&'a RawValue> {
        self.read()
    }

    pub(crate) fn string(&mut self) -> Result<Text<'a>> {
        self.read()
    }

    /// Reads an object. `member` receives each name and must read the value.
    pub(crate) fn object(
        &mut self,
        mut member: impl FnMut(&mut Self, Text<'a>) -> Result<()>,
    ) -> Result<()> {
        self.sequence("{", "}", |reader, _| {
            let name = reader.string()?;
            require(reader.take(":"))?;
            member(reader, name)
        })
    }

    /// Reads comma-separated items in brackets. `item` receives each index and must read the item.
    pub(crate) fn sequence(
        &mut self,
        open: &str,
        close: &str,
        mut item: impl FnMut(&mut Self, usize) -> Result<()>,
    ) -> Result<()> {
        require(self.take(open))?;
        let mut index = 0;
        while !self.take(close) {
            require(index == 0 || self.take(","))?;
            item(self, index)?;
            index += 1;
        }
        Ok(())
    }

    pub(crate) fn end(self) -> Result<()> {
        require(self.space() == self.rest.len())
    }

    fn space(self) -> usize {
        self.rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n')).count()
    }

    fn read<T: Deserialize<'a>>(&mut self) -> Result<T> {
        let mut values = serde_json::Deserializer::from_slice(self.rest).into_iter();
        let Some(Ok(value)) = values.next() else { return Err(malformed()) };
        self.rest = &self.rest[values.byte_offset()..];
        Ok(value)
    }
}

fn require(is_valid: bool) -> Result<()> {
    if is_valid { Ok(()) } else { Err(malformed()) }
}

/// Callers replace this error with a precise one if the syntax is wrong, so the message describes
/// the only other cause.
fn malformed() -> Error {
    let message = r"a string is not valid Unicode; escapes from \ud800 to \udfff must form pairs";
    Error::new(Reason::InvalidRequest, message)
}
