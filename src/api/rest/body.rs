//! Buffers and decompresses REST request bodies. The size limit is enforced while reading, so an
//! oversized body is never held in memory.

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, Version, header};
use http_body_util::BodyExt as _;
use kvstore_core::error::{Error, Reason, Result};

use crate::decompress::{Compression, too_large};
use crate::memory::CallMemory;
use crate::middleware::admission;

/// Maximum number of bytes of a rejected body that are read and discarded. `DRAINING_MAX` limits
/// the time.
const DRAINED_BYTES_MAX: usize = 128 << 20;
const DRAINING_MAX: Duration = Duration::from_secs(5);

/// A request body that has not been read yet.
pub(crate) struct Incoming {
    body: Body,
    memory: CallMemory,
    /// True while the client waits for "100 Continue", which is sent when the body is first polled.
    is_awaited: bool,
}

impl Incoming {
    pub(crate) fn new(head: &Parts, body: Body) -> Self {
        Self {
            body,
            memory: CallMemory::of(&head.extensions),
            is_awaited: is_awaited(head.version, &head.headers),
        }
    }

    /// Reads the entire body and decodes it according to `Content-Encoding`. Both the encoded and
    /// the decoded size are limited to `max`.
    ///
    /// # Errors
    ///
    /// LIMIT_EXCEEDED above `max`. INVALID_REQUEST if the encoding is unknown, the body cannot be
    /// decoded, or the client disconnected. OVERLOADED if the client has no memory left for it.
    pub(crate) async fn collect(&mut self, headers: &HeaderMap, max: usize) -> Result<Bytes> {
        let encoded = match self.receive(headers, max).await {
            Err(error) if error.reason() == Reason::LimitExceeded => {
                self.drain().await;
                return Err(error);
            }
            received => received?,
        };
        let compression = match coding(headers)?.as_str() {
            "" => return Ok(encoded),
            // `x-gzip` is an alias of `gzip` (RFC 9110, section 8.4.1.3).
            "gzip" | "x-gzip" => Compression::Gzip,
            "zstd" => Compression::Zstd,
            other => {
                let message =
                    format!("the content encoding {other:?} is not known; send gzip, zstd or none");
                return Err(Error::new(Reason::InvalidRequest, message));
            }
        };
        let mut decoded = Vec::new();
        compression.decompress(&encoded, &mut decoded, max, &self.memory)?;
        Ok(decoded.into())
    }

    /// Drains the rest of a rejected body, up to a size and time limit. Many clients write the
    /// whole request before they read. If the connection closed with unread bytes, they would see a
    /// TCP reset instead of the error.
    pub(crate) async fn drain(&mut self) {
        if self.is_awaited {
            return;
        }
        let all = async {
            let mut left = DRAINED_BYTES_MAX;
            while let Some(Ok(frame)) = self.body.frame().await {
                left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
                if left == 0 {
                    return;
                }
            }
        };
        // On timeout, the response is still sent and the connection then closes.
        let _ = tokio::time::timeout(DRAINING_MAX, all).await;
    }

    async fn receive(&mut self, headers: &HeaderMap, max: usize) -> Result<Bytes> {
        let announced = headers
            .get(header::CONTENT_LENGTH)
            .and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if let Some(length) = announced.filter(|&length| length > max as u64) {
            return Err(too_large(max, length));
        }

        // Count the declared body size against the memory budget now, so that a request that
        // exceeds the budget is rejected before it is uploaded.
        let announced = announced.and_then(|length| usize::try_from(length).ok()).unwrap_or(0);
        self.memory.charge_request(announced)?;
        self.is_awaited = false;

        let mut first = Bytes::new();
        let mut rest: Option<BytesMut> = None;
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| {
                admission::refusal(&error).unwrap_or_else(|| incomplete(&error))
            })?;
            let Ok(data) = frame.into_data() else { continue };

            let held = rest.as_ref().map_or(first.len(), BytesMut::len);
            if held + data.len() > max {
                return Err(too_large(max, format_args!("more than {max}")));
            }
            if held + data.len() > announced {
                self.memory.charge_request(held + data.len())?;
            }

            // Most bodies arrive in a single frame, which is used without copying.
            match &mut rest {
                Some(rest) => rest.extend_from_slice(&data),
                None if first.is_empty() => first = data,
                None => {
                    let mut joined = BytesMut::with_capacity(announced);
                    joined.extend_from_slice(&std::mem::take(&mut first));
                    joined.extend_from_slice(&data);
                    rest = Some(joined);
                }
            }
        }
        Ok(rest.map_or(first, BytesMut::freeze))
    }
}

/// True if an HTTP/1.1 client waits for "100 Continue" before sending its body. HTTP/2 needs no
/// special handling, because it can end such a request without closing the connection.
pub fn is_awaited(version: Version, headers: &HeaderMap) -> bool {
    let expected = headers.get(header::EXPECT).map_or(&b""[..], HeaderValue::as_bytes);
    version == Version::HTTP_11 && expected.eq_ignore_ascii_case(b"100-continue")
}

/// Adds `Connection: close` to the response.
pub fn close(response: &mut Response<Body>) {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
}

/// Returns the single coding in `Content-Encoding` in lower case, or an empty string if there is
/// none.
fn coding(headers: &HeaderMap) -> Result<String> {
    let lines = headers.get_all(header::CONTENT_ENCODING).iter();
    let names = lines.map(|line| String::from_utf8_lossy(line.as_bytes()).to_ascii_lowercase());
    let names = names.collect::<Vec<_>>().join(",");
    let mut codings =
        names.split(',').map(str::trim).filter(|&name| !matches!(name, "" | "identity"));
    let coding = codings.next().unwrap_or_default().to_owned();
    if codings.next().is_some() {
        let message = format!(
            "the body is encoded more than once ({names}); only one content encoding is allowed"
        );
        return Err(Error::new(Reason::InvalidRequest, message));
    }
    Ok(coding)
}

fn incomplete(error: &axum::Error) -> Error {
    Error::new(Reason::InvalidRequest, format!("the body ended too early: {error}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    async fn collected(encoding: &'static str, body: Vec<u8>, max: usize) -> Result<Bytes> {
        let request = http::Request::builder().header(header::CONTENT_ENCODING, encoding);
        let (head, body) = request.body(Body::from(body)).expect("legal").into_parts();
        Incoming::new(&head, body).collect(&head.headers, max).await
    }

    fn gzip(data: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(data).expect("into memory");
        encoder.finish().expect("into memory")
    }

    #[tokio::test]
    async fn bodies_are_decoded() {
        for name in ["gzip", "GZIP", "x-gzip", "identity, gzip"] {
            assert_eq!(collected(name, gzip(b"{}"), 100).await.expect(name), "{}");
        }
        for name in ["", "Identity"] {
            assert_eq!(collected(name, b"{}".to_vec(), 100).await.expect(name), "{}");
        }
        let zstd = zstd::encode_all(&b"{}"[..], 3).expect("into memory");
        assert_eq!(collected("zstd", zstd, 100).await.expect("legal"), "{}");
    }

    #[tokio::test]
    async fn limit_applies_to_the_decompressed_size() {
        let bomb = vec![b' '; 1 << 20];
        for (encoding, body) in
            [("gzip", gzip(&bomb)), ("zstd", zstd::encode_all(&bomb[..], 3).expect("into memory"))]
        {
            let error = collected(encoding, body, 100_000).await.expect_err("too large");
            assert_eq!(error.reason(), Reason::LimitExceeded, "{encoding}");
        }
    }

    #[tokio::test]
    async fn undecodable_bodies_are_rejected() {
        for encoding in ["gzip", "zstd", "br", "gzip, gzip"] {
            let error = collected(encoding, b"{}".to_vec(), 100).await.expect_err("not encoded so");
            assert_eq!(error.reason(), Reason::InvalidRequest, "{encoding}");
        }
        let mut cut = gzip(&[b'x'; 1000]);
        cut.truncate(cut.len() - 3);
        assert!(collected("gzip", cut, 10_000).await.is_err());
    }
}
