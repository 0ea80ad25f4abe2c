//! Converts JSON text in common encodings to UTF-8.
//!
//! JSON on the wire should be UTF-8 without a byte order mark (RFC 8259, section 8.1), but Windows
//! editors and shells often write UTF-16 or add a BOM. [`text`] handles both.

use bytes::Bytes;
use http::{HeaderMap, header};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::as_text;
use kvstore_storage::util::text;

/// Names of ISO 8859-1 in `charset=`.
const LATIN_1: [&str; 3] = ["iso-8859-1", "latin1", "l1"];

/// Returns `body` as UTF-8 without a byte order mark.
///
/// # Errors
///
/// INVALID_JSON if the body is not UTF-8, UTF-16, or ISO 8859-1 as declared in `headers`.
pub(crate) fn utf8(headers: &HeaderMap, body: Bytes) -> Result<Bytes> {
    // Look for a BOM, or a zero byte that indicates UTF-16. Plain UTF-8 is returned without
    // copying.
    let is_marked = matches!(body[..], [0xef, 0xbb, 0xbf, ..] | [0, _, ..] | [_, 0, ..]);
    if !is_marked && std::str::from_utf8(&body).is_ok() {
        return Ok(body);
    }
    // Valid UTF-8 is accepted whatever was declared, because JSON defines no `charset` parameter
    // (RFC 8259, section 11).
    let (at, wrong) = match text::decode(body.to_vec()) {
        Ok(text) => return Ok(text.into()),
        Err(wrong) => wrong,
    };
    let is_latin_1 = charset(headers).is_some_and(|name| LATIN_1.contains(&name.as_str()));
    // ISO 8859-1 has no printable characters from 0x80 to 0x9f, so such bytes indicate a Windows
    // code page.
    if is_latin_1 && !body.iter().any(|byte| (0x80..0xa0).contains(byte)) {
        return Ok(body.iter().copied().map(char::from).collect::<String>().into());
    }
    let message = format!("the body is not valid text at byte {at}: {wrong}");
    Err(Error::new(Reason::InvalidJson, message))
}

/// Like [`utf8`], for a body that is stored as it is. UTF-8 therefore keeps its byte order mark.
///
/// # Errors
///
/// INVALID_VALUE if the body is not text.
pub(crate) fn plain_text(headers: &HeaderMap, body: Bytes) -> Result<Bytes> {
    let may_be_utf_16 = matches!(body[..], [0, _, ..] | [_, 0, ..]);
    if !may_be_utf_16 && std::str::from_utf8(&body).is_ok() {
        return Ok(body);
    }

    // Binary data such as 00 00 01 00 would otherwise be decoded as UTF-16, and stored changed.
    let reason = match utf8(headers, body) {
        Ok(text) if as_text(&text).is_some() => return Ok(text),
        Ok(_) => "the body has control characters".to_owned(),
        Err(error) => error.message().to_owned(),
    };
    let message = format!("{reason}; send binary data as raw to /api/v1/kv/{{key}}");
    Err(Error::new(Reason::InvalidValue, message))
}

/// The `charset` of `Content-Type`, in lower case.
fn charset(headers: &HeaderMap) -> Option<String> {
    let content_type = headers.get(header::CONTENT_TYPE)?.to_str().ok()?.to_ascii_lowercase();
    let mut parameters = content_type.split(';').skip(1).filter_map(|pair| pair.split_once('='));
    let (_, value) = parameters.find(|(name, _)| name.trim() == "charset")?;
    Some(value.trim().trim_matches('"').to_owned())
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
    fn a_declared_charset_helps_where_the_text_is_not_utf_8() {
        for content_type in
            ["application/json; charset=ISO-8859-1", "text/plain;a=b; CHARSET=\"latin1\""]
        {
            assert_eq!(read(content_type, b"\"\xfc\"").expect("it says so"), "\"\u{fc}\"");
            assert_eq!(read(content_type, b"\"\xc3\xbc\"").expect("UTF-8"), "\"\u{fc}\"");
            assert!(read(content_type, b"\"\x80\"").is_err(), "the euro sign of Windows");
        }
        let error = read("application/json; charset=gbk", b"\"\xc4\xe3\"").expect_err("unknown");
        assert_eq!(error.reason(), Reason::InvalidJson);
        assert!(error.message().contains("at byte 1: byte 0xC4"), "{error}");
    }

    #[test]
    fn truncated_utf_16_is_rejected() {
        for body in [&b"\xff\xfe\"\0a"[..], b"\xfe\xff\xd8\0", b"\0\"\0"] {
            assert_eq!(read("", body).expect_err("half").reason(), Reason::InvalidJson);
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
                (b"", &little),
                (b"\xfe\xff", &big),
                (b"", &big),
            ] {
                prop_assert_eq!(read("", &[mark, body].concat()).expect("it is JSON"), &json);
            }
        }
    }
}
