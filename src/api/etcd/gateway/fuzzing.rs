//! The fuzz target for the JSON gateway, exported through [`crate::fuzzing`].

use kvstore_core::error::Reason;
use kvstore_net::proto::etcd_schema::{MessageType, Method};
use serde::de::IgnoredAny;

use super::decode::to_protobuf;
use super::encode::to_json;
use super::splitter::Splitter;

/// Fuzzes the splitting and conversion of requests. The first line of the input is the end of a gRPC
/// path, such as `Txn`, and the rest is the body.
pub fn etcd_gateway(data: &[u8]) {
    let mut lines = data.splitn(2, |byte| *byte == b'\n');
    let name = lines.next().unwrap_or_default();
    let body = lines.next().unwrap_or_default();
    check_splitting(body);

    if let Some(method) = Method::all().iter().find(|it| it.path.as_bytes().ends_with(name)) {
        check_conversion(method.request, body);
    }
}

/// The splitter must agree with `serde_json` on every leading object, however the text is fragmented.
fn check_splitting(body: &[u8]) {
    let ends = object_ends(body, body.len().max(1));
    assert_eq!(ends, object_ends(body, 1));

    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>();
    let mut ends = ends.into_iter();
    while body[values.byte_offset()..].trim_ascii_start().starts_with(b"{")
        && matches!(values.next(), Some(Ok(_)))
    {
        assert_eq!(ends.next(), Some(values.byte_offset()));
    }
}

/// Returns the offsets at which objects end if `body` arrives in fragments of the given size.
pub(super) fn object_ends(body: &[u8], fragment_bytes: usize) -> Vec<usize> {
    let mut splitter = Splitter::default();
    let mut ends = Vec::new();
    for (index, fragment) in body.chunks(fragment_bytes).enumerate() {
        let mut scanned = 0;
        while let Some(length) = splitter.find_end(&fragment[scanned..]) {
            scanned += length;
            ends.push(index * fragment_bytes + scanned);
        }
    }
    ends
}

/// A request is either rejected as invalid, or survives the conversion to JSON and back.
fn check_conversion(message: MessageType, body: &[u8]) {
    let mut wire = Vec::new();
    if let Err(error) = to_protobuf(message, body, &mut wire) {
        assert_eq!(error.reason(), Reason::InvalidRequest);
        return;
    }

    let mut json = String::new();
    to_json(message, &wire, &mut json).expect("the decoder writes well-formed messages");
    let mut again = Vec::new();
    to_protobuf(message, json.as_bytes(), &mut again).expect("the encoder writes valid JSON");
    assert_eq!(again, wire);
}
