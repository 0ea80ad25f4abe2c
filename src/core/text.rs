//! Decodes text with `encoding_rs`, and rejects invalid bytes instead of replacing them.
//!
//! The encoding is never guessed. A byte order mark (BOM) selects it, and otherwise the caller does.
//! [`decode`] handles a buffer, and [`Reader`] a stream of any length. Both remove the BOM.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult};
pub use encoding_rs::{Encoding, UTF_8};

const BUFFER_BYTES: usize = 64 << 10;

/// Text with a zero byte in this many leading bytes is rejected. UTF-16 without a BOM is often valid
/// UTF-8, and would otherwise be stored with a zero byte after each letter.
const START_BYTES: usize = 2;

/// The reason why bytes are not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidText {
    /// A byte sequence is invalid or incomplete in this encoding.
    #[error("the text is not valid {}", .0.name())]
    Malformed(&'static Encoding),
    /// One of the first two bytes of the decoded text is zero.
    #[error("the text starts with a zero byte, like UTF-16 without a byte order mark or UTF-32")]
    ZeroByte,
}

impl InvalidText {
    /// Returns the cause of an error from a [`Reader`], unless its input has failed.
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

/// Invalid text and its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {cause}")]
pub struct DecodeError {
    /// The 1-based line.
    pub line: usize,
    /// The 1-based column, in bytes of UTF-8.
    pub column: usize,
    /// The reason.
    pub cause: InvalidText,
}

/// Decodes `bytes`, which are in `encoding` unless they have a BOM. UTF-8 is not copied.
pub fn decode<'a>(
    bytes: &'a [u8],
    encoding: &'static Encoding,
) -> Result<Cow<'a, str>, DecodeError> {
    let (actual, mark) = Encoding::for_bom(bytes).unwrap_or((encoding, 0));
    let text = actual.decode_without_bom_handling_and_without_replacement(&bytes[mark..]);

    text.filter(|text| !text.bytes().take(START_BYTES).any(|byte| byte == 0)).ok_or_else(|| {
        // Only the streaming decoder reports how far the text is valid.
        let mut valid = Vec::new();
        let error = Reader::new(bytes, encoding).read_to_end(&mut valid).err();
        let cause = error.as_ref().and_then(InvalidText::of);
        let mut lines = valid.rsplit(|byte| *byte == b'\n');
        DecodeError {
            column: lines.next().map_or(0, <[u8]>::len) + 1,
            line: lines.count() + 1,
            cause: cause.unwrap_or(InvalidText::Malformed(actual)),
        }
    })
}

/// Transcodes a stream to UTF-8. On invalid input, it yields the preceding text, and then an I/O
/// error that wraps an [`InvalidText`].
///
/// `encoding_rs_io` does not fit, because it replaces invalid bytes with U+FFFD, which valid text
/// may also contain.
pub struct Reader<R> {
    input: BufReader<R>,
    decoder: Decoder,
    /// The last decoded chunk, and the number of its bytes that have been consumed.
    text: String,
    consumed: usize,
    /// The number of leading bytes that have not been checked for zeros yet.
    unchecked: usize,
    /// Set once the decoder has reached the end of the input, or invalid bytes.
    outcome: Option<Result<(), InvalidText>>,
}

impl<R: Read> Reader<R> {
    /// Creates a buffered reader for `input`, which is in `encoding` unless it has a BOM.
    pub fn new(input: R, encoding: &'static Encoding) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            decoder: encoding.new_decoder(),
            text: String::with_capacity(BUFFER_BYTES),
            consumed: 0,
            unchecked: START_BYTES,
            outcome: None,
        }
    }

    /// Replaces `text` with the next chunk, which may be empty.
    fn decode_chunk(&mut self) -> io::Result<()> {
        let bytes = match self.input.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            bytes => bytes?,
        };
        let is_last = bytes.is_empty();

        self.text.clear();
        self.consumed = 0;
        let (result, read) =
            self.decoder.decode_to_string_without_replacement(bytes, &mut self.text, is_last);
        self.input.consume(read);

        if self.text.bytes().take(self.unchecked).any(|byte| byte == 0) {
            self.text.clear();
            self.outcome = Some(Err(InvalidText::ZeroByte));
        } else if let DecoderResult::Malformed(..) = result {
            self.outcome = Some(Err(InvalidText::Malformed(self.decoder.encoding())));
        } else if is_last {
            self.outcome = Some(Ok(()));
        }
        self.unchecked = self.unchecked.saturating_sub(self.text.len());
        Ok(())
    }
}

impl<R: Read> BufRead for Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.consumed == self.text.len() {
            match self.outcome {
                None => self.decode_chunk()?,
                Some(Ok(())) => break,
                Some(Err(cause)) => return Err(io::Error::new(io::ErrorKind::InvalidData, cause)),
            }
        }
        Ok(&self.text.as_bytes()[self.consumed..])
    }

    fn consume(&mut self, amount: usize) {
        self.consumed += amount;
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let amount = self.fill_buf()?.read(buffer)?;
        self.consume(amount);
        Ok(amount)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{GB18030, SHIFT_JIS, UTF_16BE, UTF_16LE, WINDOWS_1252};
    use proptest::prelude::*;

    use super::InvalidText::{Malformed, ZeroByte};
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    /// Reads `bytes` in chunks of `chunk` bytes.
    fn stream(
        bytes: &[u8],
        encoding: &'static Encoding,
        chunk: usize,
    ) -> Result<String, InvalidText> {
        struct Chunks<'a>(&'a [u8], usize);
        impl Read for Chunks<'_> {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                let amount = self.1.min(buffer.len());
                self.0.read(&mut buffer[..amount])
            }
        }
        io::read_to_string(Reader::new(Chunks(bytes, chunk), encoding))
            .map_err(|error| InvalidText::of(&error).expect("the input cannot fail"))
    }

    #[test]
    fn valid_text_is_decoded_even_with_a_replacement_character() {
        let text = "Köln 🏙 \u{fffd}\r\n".repeat(5_000);
        let marked = format!("\u{feff}{text}");
        for (bytes, encoding) in [
            (text.clone().into_bytes(), UTF_8),
            (utf16(&text, u16::to_le_bytes), UTF_16LE),
            (GB18030.encode(&text).0.into_owned(), GB18030),
            // The BOM overrides the encoding.
            (marked.clone().into_bytes(), WINDOWS_1252),
            (utf16(&marked, u16::to_le_bytes), UTF_8),
            (utf16(&marked, u16::to_be_bytes), UTF_16LE),
        ] {
            assert!(decode(&bytes, encoding).is_ok_and(|it| it == text), "{encoding:?}");
            for chunk in [1, 7, usize::MAX] {
                assert!(stream(&bytes, encoding, chunk).is_ok_and(|it| it == text), "{encoding:?}");
            }
        }
    }

    #[test]
    fn invalid_text_reports_its_position_and_cause() {
        let cases: [(&[u8], _, _, _); 8] = [
            (b"a\nK\xF6ln", UTF_8, (2, 2), Malformed(UTF_8)),
            (b"Ren\xE9", UTF_8, (1, 4), Malformed(UTF_8)),
            (b"a\n\n\x82", SHIFT_JIS, (3, 1), Malformed(SHIFT_JIS)),
            (b"\xFF\xFE\n\0\x3D\xD8a\0", UTF_8, (2, 1), Malformed(UTF_16LE)),
            (b"\xFE\xFF\0a\0", UTF_8, (1, 2), Malformed(UTF_16BE)),
            (b"{\0}\0", UTF_8, (1, 1), ZeroByte),
            (b"\0{\0}", UTF_8, (1, 1), ZeroByte),
            (b"\xFF\xFE\0\0{\0\0\0", UTF_8, (1, 1), ZeroByte),
        ];
        for (bytes, encoding, (line, column), cause) in cases {
            assert_eq!(decode(bytes, encoding), Err(DecodeError { line, column, cause }));
            assert_eq!(stream(bytes, encoding, 1), Err(cause), "{bytes:x?}");
        }
    }

    proptest! {
        #[test]
        fn stream_and_buffer_agree(
            bytes in prop::collection::vec(prop_oneof![
                Just(0), Just(b'{'), Just(0xD8), Just(0xDC), Just(0xFE), Just(0xFF), any::<u8>(),
            ], 0..12),
            encoding in prop::sample::select(vec![UTF_8, UTF_16LE, SHIFT_JIS, WINDOWS_1252]),
            chunk in 1usize..8,
        ) {
            let whole = decode(&bytes, encoding).map(Cow::into_owned);
            prop_assert_eq!(stream(&bytes, encoding, chunk), whole.map_err(|error| error.cause));
        }
    }
}
