//! Converts a request body to UTF-8.
//!
//! A body is UTF-8 unless a byte order mark or the `charset` of `Content-Type` says otherwise. RFC 8259
//! allows neither for JSON, but Windows editors and shells often write UTF-16 or add the mark.

use std::borrow::Cow;

use bytes::{Buf as _, Bytes};
use http::{HeaderMap, header};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::text::{self, Encoding, UTF_8};
use kvstore_core::types::as_text;
use mime::Mime;

/// Returns `body` as UTF-8 without a byte order mark.
///
/// # Errors
///
/// INVALID_JSON if the body is not valid in its encoding, or the encoding is unknown or doubtful.
pub(crate) fn utf8(headers: &HeaderMap, mut body: Bytes) -> Result<Bytes> {
    let length = match decode(headers, &body).map_err(|why| Error::new(Reason::InvalidJson, why))? {
        Cow::Borrowed(text) => text.len(),
        Cow::Owned(text) => return Ok(text.into()),
    };
    body.advance(body.len() - length);
    Ok(body)
}

/// Like [`utf8`], for a body that is stored as it is. UTF-8 therefore keeps its byte order mark.
///
/// # Errors
///
/// INVALID_VALUE if the body is not text.
pub(crate) fn plain_text(headers: &HeaderMap, body: Bytes) -> Result<Bytes> {
    let reason = match decode(headers, &body) {
        Ok(Cow::Borrowed(_)) => return Ok(body),
        Ok(Cow::Owned(text)) if as_text(text.as_bytes()).is_some() => return Ok(text.into()),
        // Binary data that starts with FF FE would otherwise be stored changed.
        Ok(Cow::Owned(_)) => "the body has control characters".to_owned(),
        Err(why) => why,
    };
    let message = format!("{reason}; send binary data as raw to /api/v1/kv/{{key}}");
    Err(Error::new(Reason::InvalidValue, message))
}

fn decode<'a>(headers: &HeaderMap, body: &'a [u8]) -> std::result::Result<Cow<'a, str>, String> {
    if body.is_empty() {
        return Ok(Cow::Borrowed(""));
    }

    let media_type: Option<Mime> =
        headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.parse().ok());
    let encoding = match media_type.as_ref().and_then(|it| it.get_param(mime::CHARSET)) {
        None => UTF_8,
        Some(name) => Encoding::for_label_no_replacement(name.as_str().as_bytes())
            .ok_or_else(|| format!("the charset {:.40} is unknown; send UTF-8", name.as_str()))?,
    };

    // Some HTTP libraries add `charset=ISO-8859-1` to any body. Either reading could be the wrong one,
    // and would be stored garbled.
    let is_ambiguous = encoding != UTF_8
        && encoding.is_ascii_compatible()
        && Encoding::for_bom(body).is_none()
        && str::from_utf8(body).is_ok_and(|text| !text.is_ascii());
    if is_ambiguous {
        return Err("the body is valid UTF-8, but Content-Type names another charset; \
                    send UTF-8 with charset=utf-8"
            .to_owned());
    }

    text::decode(body, encoding).map_err(|error| {
        format!("the body, {error}; send UTF-8, or name the encoding with charset= in Content-Type")
    })
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    fn read(content_type: &'static str, body: &[u8]) -> Result<Bytes> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        utf8(&headers, Bytes::copy_from_slice(body))
    }

    #[test]
    fn charset_selects_the_encoding() {
        let cases: [(_, &[u8], _); 8] = [
            ("application/json; charset=latin1", b"ascii", "ascii"),
            ("application/json; charset=UTF-8", b"\xc3\xbc\xef\xbf\xbd", "ü\u{fffd}"),
            ("application/json; charset=ISO-8859-1", b"\xfc\x80", "ü€"),
            ("text/plain;a=b; CHARSET=\"latin1\"", b"\xc3\xbc\xfc", "Ã¼ü"),
            ("text/plain; charset=latin1", b"\xef\xbb\xbf\xc3\xbc", "ü"),
            ("application/json; charset=gbk", b"\xc4\xe3", "你"),
            ("application/json; charset=utf-16le", b"1\0", "1"),
            ("application/json; charset=ebcdic", b"", ""),
        ];
        for (content_type, body, expected) in cases {
            assert_eq!(read(content_type, body).expect(content_type), expected);
        }
    }

    #[test]
    fn invalid_text_is_rejected_with_its_cause() {
        let cases: [(_, &[u8], _); 6] = [
            ("application/json; charset=latin1", "\"ü\"".as_bytes(), "names another charset"),
            ("application/json", b"[\n\"\xfc\"]", "line 2, column 2: the text is not valid UTF-8"),
            ("application/json; charset=gbk", b"\"\xc4", "not valid GBK"),
            ("application/json; charset=ebcdic", b"1", "the charset ebcdic is unknown"),
            ("", b"\xff\xfe\"\0a", "not valid UTF-16LE"),
            ("", b"1\0", "UTF-16 without a byte order mark"),
        ];
        for (content_type, body, expected) in cases {
            let error = read(content_type, body).expect_err(expected);
            assert_eq!(error.reason(), Reason::InvalidJson);
            assert!(error.message().contains(expected), "{error}");
        }
    }

    proptest! {
        #[test]
        fn a_document_is_the_same_in_every_encoding(text: String) {
            let json = serde_json::to_string(&text).expect("a string is JSON");
            let little: Vec<u8> = json.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = json.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for (mark, body) in [
                (&b""[..], json.as_bytes()),
                (b"\xef\xbb\xbf", json.as_bytes()),
                (b"\xff\xfe", &little),
                (b"\xfe\xff", &big),
            ] {
                prop_assert_eq!(read("", &[mark, body].concat()).expect("it is JSON"), &json);
            }
        }
    }
}
