//! Validates the JSON text of patches and operands (RFC 8259), by recursive descent.

use crate::ParseError;
use crate::scan::skip_space;
use crate::string::code_unit;

/// Checks that `text` is one JSON value with at most `depth_max` levels.
pub(crate) fn validate(text: &str, depth_max: usize) -> Result<(), ParseError> {
    let mut parser = Parser { text: text.as_bytes(), at: 0 };
    parser.value(depth_max)?;
    parser.require(parser.at == text.len(), "invalid JSON: unexpected text after the value")
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
}

impl Parser<'_> {
    /// Reads a value and the white space around it.
    fn value(&mut self, levels: usize) -> Result<(), ParseError> {
        self.space();
        match self.text[self.at..] {
            [b'[', ..] => self.container(b']', levels)?,
            [b'{', ..] => self.container(b'}', levels)?,
            [b'"', ..] => self.string()?,
            [b'-' | b'0'..=b'9', ..] => self.number()?,
            [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => self.at += 4,
            [b'f', b'a', b'l', b's', b'e', ..] => self.at += 5,
            _ => return Err(self.error("invalid JSON: expected a value")),
        }
        self.space();
        Ok(())
    }

    fn container(&mut self, close: u8, levels: usize) -> Result<(), ParseError> {
        self.require(levels > 0, "a value nests deeper than 128 arrays and objects")?;
        self.at += 1;
        self.space();
        if self.accept(&[close]) {
            return Ok(());
        }
        loop {
            if close == b'}' {
                self.space();
                self.string()?;
                self.space();
                self.expect(b':', "invalid JSON: expected a colon")?;
            }
            self.value(levels - 1)?;
            if !self.accept(b",") {
                return self.expect(close, "invalid JSON: expected a comma or a closing bracket");
            }
        }
    }

    fn string(&mut self) -> Result<(), ParseError> {
        self.expect(b'"', "invalid JSON: expected a string")?;
        loop {
            let rest = &self.text[self.at..];
            self.at += match rest {
                [] | [b'"', ..] => return self.expect(b'"', "invalid JSON: unterminated string"),
                [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [b'\\', ..] if code_unit(rest).is_some() => 6,
                [b'\\', ..] => return Err(self.error("invalid JSON: malformed escape")),
                [0..b' ', ..] => {
                    return Err(self.error("invalid JSON: unescaped control character"));
                }
                _ => 1,
            };
        }
    }

    fn number(&mut self) -> Result<(), ParseError> {
        self.accept(b"-");
        if !self.accept(b"0") {
            self.digits()?;
        }
        if self.accept(b".") {
            self.digits()?;
        }
        if self.accept(b"eE") {
            self.accept(b"+-");
            self.digits()?;
        }
        Ok(())
    }

    fn digits(&mut self) -> Result<(), ParseError> {
        let count = self.text[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += count;
        self.require(count > 0, "invalid JSON: expected a digit")
    }

    fn space(&mut self) {
        self.at = skip_space(self.text, self.at);
    }

    /// Consumes the next byte if it is one of `choices`.
    fn accept(&mut self, choices: &[u8]) -> bool {
        let found = self.text.get(self.at).is_some_and(|byte| choices.contains(byte));
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, byte: u8, message: &'static str) -> Result<(), ParseError> {
        let found = self.accept(&[byte]);
        self.require(found, message)
    }

    fn require(&self, condition: bool, message: &'static str) -> Result<(), ParseError> {
        if condition { Ok(()) } else { Err(self.error(message)) }
    }

    fn error(&self, message: &'static str) -> ParseError {
        ParseError { offset: Some(self.at), ..ParseError::new(message) }
    }
}
