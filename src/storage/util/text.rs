//! Decodes JSON text as editors and shells save it, which may be with a byte-order mark (BOM) or in
//! UTF-16.
//!
//! [`decode`] handles a complete document, and [`Reader`] a stream of any length. Both produce
//! UTF-8 without a BOM, or return an error. Detection uses no heuristics: a BOM identifies the
//! encoding, and otherwise the first character does, because JSON always starts with an ASCII
//! character.

use std::borrow::Cow;
use std::io::{self, BufRead, Read};
use std::str::Utf8Error;

/// Bytes that a [`Reader`] reads at a time.
const READ_BYTES: usize = 64 << 10;

/// Maximum length of a character or a BOM, in bytes.
const MARK_BYTES_MAX: usize = 4;

/// The reason why bytes could not be decoded as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// An invalid UTF-8 byte.
    #[error(
        "byte 0x{0:02X} is not UTF-8; if the text uses a legacy encoding such as Windows-1252, convert it to UTF-8"
    )]
    Byte(u8),
    /// An unpaired UTF-16 surrogate.
    #[error("the UTF-16 text has an unpaired surrogate")]
    Half,
    /// The last character is truncated.
    #[error("the text ends in the middle of a character")]
    Cut,
    /// The text is UTF-32, which is not supported.
    #[error("the text is UTF-32; save it as UTF-8")]
    Utf32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Utf8,
    Utf16(Order),
}

/// The order of the two bytes of a UTF-16 unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Little,
    Big,
}

impl Encoding {
    /// Detects the encoding from the first bytes of a text. Also returns the length of the BOM.
    fn of(start: &[u8]) -> Result<(Self, usize), DecodeError> {
        const ASCII: std::ops::RangeInclusive<u8> = b'\t'..=b'~';
        Ok(match *start {
            [0xEF, 0xBB, 0xBF, ..] => (Self::Utf8, 3),
            [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => return Err(DecodeError::Utf32),
            [0xFF, 0xFE, ..] => (Self::Utf16(Order::Little), 2),
            [0xFE, 0xFF, ..] => (Self::Utf16(Order::Big), 2),
            [a, 0, 0, 0, ..] | [0, 0, 0, a, ..] if ASCII.contains(&a) => {
                return Err(DecodeError::Utf32);
            }
            [a, 0, ..] if ASCII.contains(&a) => (Self::Utf16(Order::Little), 0),
            [0, a, ..] if ASCII.contains(&a) => (Self::Utf16(Order::Big), 0),
            _ => (Self::Utf8, 0),
        })
    }

    /// Decodes the longest valid prefix of `bytes`. Returns the text, the number of bytes consumed,
    /// and an error if the next character is invalid.
    fn decode(self, bytes: &[u8]) -> (Cow<'_, str>, usize, Option<DecodeError>) {
        match self {
            Self::Utf8 => match std::str::from_utf8(bytes) {
                Ok(text) => (Cow::Borrowed(text), bytes.len(), None),
                Err(error) => {
                    let (valid, wrong) = not_utf8(bytes, error);
                    let text = std::str::from_utf8(&bytes[..valid]).expect("it was checked above");
                    (Cow::Borrowed(text), valid, wrong)
                }
            },
            Self::Utf16(order) => {
                let (text, taken, wrong) = decode_utf16(bytes, order);
                (Cow::Owned(text), taken, wrong)
            }
        }
    }
}

fn decode_utf16(bytes: &[u8], order: Order) -> (String, usize, Option<DecodeError>) {
    let units = bytes.as_chunks::<2>().0.iter().map(|unit| match order {
        Order::Little => u16::from_le_bytes(*unit),
        Order::Big => u16::from_be_bytes(*unit),
    });
    let mut text = String::with_capacity(bytes.len() / 2);
    let mut taken = 0;
    for character in char::decode_utf16(units) {
        match character {
            Ok(character) => {
                text.push(character);
                taken += 2 * character.len_utf16();
            }
            // The low surrogate may be in the next chunk.
            Err(half) if half.unpaired_surrogate() < 0xDC00 && taken + 4 > bytes.len() => break,
            Err(_) => return (text, taken, Some(DecodeError::Half)),
        }
    }
    (text, taken, None)
}

/// Decodes `bytes` and strips the byte-order mark.
///
/// # Errors
///
/// The offset of the first invalid byte, and the reason.
pub fn decode(mut bytes: Vec<u8>) -> Result<String, (usize, DecodeError)> {
    let (encoding, mark) = Encoding::of(&bytes).map_err(|wrong| (0, wrong))?;
    let Encoding::Utf16(order) = encoding else {
        bytes.drain(..mark);
        return String::from_utf8(bytes).map_err(|error| {
            let (at, wrong) = not_utf8(error.as_bytes(), error.utf8_error());
            (mark + at, wrong.unwrap_or(DecodeError::Cut))
        });
    };
    let (text, taken, wrong) = decode_utf16(&bytes[mark..], order);
    let at = mark + taken;
    if at == bytes.len() { Ok(text) } else { Err((at, wrong.unwrap_or(DecodeError::Cut))) }
}

/// Returns the offset of the first byte that is not valid UTF-8, and the error. The error is `None`
/// if the input merely ends in the middle of a character.
fn not_utf8(bytes: &[u8], error: Utf8Error) -> (usize, Option<DecodeError>) {
    let at = error.valid_up_to();
    (at, error.error_len().map(|_| DecodeError::Byte(bytes[at])))
}

/// Transcodes `input` to UTF-8. On invalid input, it first yields all preceding text, and then an
/// I/O error that wraps a [`DecodeError`].
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    /// `None` until the first bytes have been read.
    encoding: Option<Encoding>,
    /// Bytes that are not decoded yet.
    bytes: Vec<u8>,
    text: Vec<u8>,
    /// Number of bytes of `text` that have been consumed.
    given: usize,
}

impl<R: Read> Reader<R> {
    /// Creates a reader for `input`. The reader buffers internally, so `input` need not be
    /// buffered.
    pub fn new(input: R) -> Self {
        Self { input, encoding: None, bytes: Vec::new(), text: Vec::new(), given: 0 }
    }

    /// Reads more input, and returns the number of bytes read.
    fn read_more(&mut self) -> io::Result<usize> {
        let kept = self.bytes.len();
        self.bytes.resize(kept + READ_BYTES, 0);
        let read = loop {
            match self.input.read(&mut self.bytes[kept..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        self.bytes.truncate(kept + read.as_ref().copied().unwrap_or(0));
        read
    }

    /// Decodes more input into the `text` buffer. At the end of the input, the buffer stays empty.
    fn refill(&mut self) -> io::Result<()> {
        let failed = |wrong: DecodeError| io::Error::new(io::ErrorKind::InvalidData, wrong);
        (self.given, self.text) = (0, Vec::new());

        loop {
            let ended = self.read_more()? == 0;
            let encoding = match self.encoding {
                Some(encoding) => encoding,
                None if self.bytes.len() < MARK_BYTES_MAX && !ended => continue,
                None => {
                    let (encoding, mark) = Encoding::of(&self.bytes).map_err(failed)?;
                    self.bytes.drain(..mark);
                    *self.encoding.insert(encoding)
                }
            };

            let (text, taken, wrong) = encoding.decode(&self.bytes);
            self.text = text.into_owned().into_bytes();
            self.bytes.drain(..taken);
            if !self.text.is_empty() {
                return Ok(());
            }

            match wrong {
                Some(wrong) => return Err(failed(wrong)),
                None if ended && self.bytes.is_empty() => return Ok(()),
                None if ended => return Err(failed(DecodeError::Cut)),
                None => {}
            }
        }
    }
}

impl<R: Read> BufRead for Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.given == self.text.len() {
            self.refill()?;
        }
        Ok(&self.text[self.given..])
    }

    fn consume(&mut self, amount: usize) {
        self.given += amount;
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let ready = self.fill_buf()?;
        let amount = ready.len().min(buffer.len());
        buffer[..amount].copy_from_slice(&ready[..amount]);
        self.consume(amount);
        Ok(amount)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "{\"city\": \"Köln 🏙\"}\r\n";

    fn utf16(text: &str, mark: bool, order: Order) -> Vec<u8> {
        let units = mark.then_some(0xFEFF).into_iter().chain(text.encode_utf16());
        let bytes = units.map(|unit| match order {
            Order::Little => unit.to_le_bytes(),
            Order::Big => unit.to_be_bytes(),
        });
        bytes.flatten().collect()
    }

    /// Reads `bytes` in chunks of `piece` bytes, and returns the text and any error.
    fn streamed(bytes: &[u8], piece: usize) -> (String, Option<DecodeError>) {
        struct Pieces<'a>(&'a [u8], usize);
        impl Read for Pieces<'_> {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                let amount = self.1.min(buffer.len());
                self.0.read(&mut buffer[..amount])
            }
        }
        let mut text = Vec::new();
        let ended = Reader::new(Pieces(bytes, piece)).read_to_end(&mut text);
        let wrong = ended
            .err()
            .map(|error| *error.get_ref().and_then(|cause| cause.downcast_ref()).expect("a cause"));
        (String::from_utf8(text).expect("UTF-8"), wrong)
    }

    #[test]
    fn text_in_any_encoding_of_json_is_read() {
        let marked = [b"\xEF\xBB\xBF", TEXT.as_bytes()].concat();
        let mut saved = vec![TEXT.as_bytes().to_vec(), marked];
        for order in [Order::Little, Order::Big] {
            saved.extend([true, false].map(|mark| utf16(TEXT, mark, order)));
        }
        for bytes in saved {
            assert_eq!(decode(bytes.clone()).as_deref(), Ok(TEXT), "{bytes:x?}");
            for piece in [1, 2, 3, 7, 100] {
                assert_eq!(streamed(&bytes, piece), (TEXT.to_owned(), None), "{bytes:x?}");
            }
        }
        assert_eq!(decode(utf16("1", false, Order::Little)).as_deref(), Ok("1"));
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    }

    #[test]
    fn invalid_text_reports_the_offset_and_reason() {
        let utf32: Vec<u8> = "{}".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        let mut half = utf16("{\"", true, Order::Little);
        half.extend([0x3D, 0xD8, b'"', 0]);
        for (bytes, at, wrong) in [
            (b"\"K\xF6ln\"".to_vec(), 2, DecodeError::Byte(0xF6)),
            (b"\"K\xC3".to_vec(), 2, DecodeError::Cut),
            (b"\x00\xFF\n".to_vec(), 1, DecodeError::Byte(0xFF)),
            (utf32, 0, DecodeError::Utf32),
            (half, 6, DecodeError::Half),
            (utf16("{}", true, Order::Big)[..5].to_vec(), 4, DecodeError::Cut),
        ] {
            assert_eq!(decode(bytes.clone()), Err((at, wrong)), "{bytes:x?}");
            assert_eq!(streamed(&bytes, 1).1, Some(wrong), "{bytes:x?}");
        }
    }

    proptest! {
        #[test]
        fn stream_and_document_agree(
            bytes in proptest::collection::vec(prop_oneof![
                Just(0), Just(b'{'), Just(0xD8), Just(0xDC), Just(0xFE), Just(0xFF), any::<u8>(),
            ], 0..40),
            piece in 1usize..8,
        ) {
            let (text, wrong) = streamed(&bytes, piece);
            match decode(bytes) {
                Ok(whole) => prop_assert_eq!((text, wrong), (whole, None)),
                Err((_, cause)) => prop_assert_eq!(wrong, Some(cause)),
            }
        }

        #[test]
        fn text_comes_back_from_utf16(text in "[ -~]\\PC{0,20}", little: bool, mark: bool) {
            let order = if little { Order::Little } else { Order::Big };
            prop_assert_eq!(decode(utf16(&text, mark, order)), Ok(text));
        }
    }
}
