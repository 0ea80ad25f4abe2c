//! Tests of the conversions between JSON and protobuf. The expected texts are those of etcd 3.7.4.

use bytes::Bytes;
use kvstore_core::error::Result;
use kvstore_net::proto::etcd::etcdserverpb::compare::TargetUnion;
use kvstore_net::proto::etcd::etcdserverpb::{PutRequest, RangeRequest, TxnRequest, WatchResponse};
use kvstore_net::proto::etcd::mvccpb::{Event, KeyValue};
use kvstore_net::proto::etcd_schema::Method;
use kvstore_storage::fuzzing::Target;
use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use serde_json::json;

use super::decode::{DEPTH_MAX, to_protobuf};
use super::encode::to_json;
use super::fuzzing::{etcd_gateway, object_ends};

fn method(name: &str) -> &'static Method {
    Method::all().iter().find(|method| method.path.ends_with(name)).expect("a supported RPC")
}

fn decode<M: Message + Default>(name: &str, json: &str) -> Result<M> {
    let mut wire = Vec::new();
    to_protobuf(method(name).request, json.as_bytes(), &mut wire)?;
    Ok(M::decode(&wire[..]).expect("a well-formed message"))
}

#[test]
fn equivalent_spellings_give_the_same_request() {
    let expected = RangeRequest {
        key: Bytes::from_static(&[0xfb, 0xff]),
        range_end: Bytes::from_static(b"a"),
        limit: -10,
        sort_order: 2,
        ..RangeRequest::default()
    };

    for json in [
        r#"{"key": "+/8=", "range_end": "YQ==", "limit": "-10", "sort_order": "DESCEND"}"#,
        r#"{"key": "-_8", "rangeEnd": "YQ", "limit": -10, "sortOrder": 2}"#,
        r#"{"key": "+\/8", "range_end": "YQ==", "limit": -1e1, "sort_order": 2.0, "revision": null}"#,
        r#"{"key": "+/8=", "range_end": "YQ==", "limit": -10, "sort_order": 2, "sort_target": "NEW", "new": [{}]} x"#,
    ] {
        assert_eq!(decode::<RangeRequest>("/Range", json).expect(json), expected, "{json}");
    }
    assert_eq!(decode::<RangeRequest>("/Range", " \n").expect("empty"), RangeRequest::default());
}

#[test]
fn zero_in_a_oneof_is_kept_and_null_is_not() {
    let json = r#"{"compare": [{"version": null, "mod_revision": 0}]}"#;
    let txn: TxnRequest = decode("/Txn", json).expect("valid");
    assert_eq!(txn.compare[0].target_union, Some(TargetUnion::ModRevision(0)));
}

#[test]
fn errors_name_the_field_or_the_position() {
    for (json, expected) in [
        ("[]", "must be a JSON object"),
        ("null", "must be a JSON object"),
        (r#"{"compare": [],}"#, "line 1 column 16"),
        (r#"{"compare": {}}"#, "compare must be an array, but is {}"),
        (r#"{"compare": [null]}"#, "compare must be an object, but is null"),
        (r#"{"compare": [{"key": "a!"}]}"#, r#"key must be a base64 string, but is "a!""#),
        (r#"{"compare": [{"lease": 1.5}]}"#, "lease must be a signed 64-bit integer"),
        (r#"{"compare": [{"lease": "9223372036854775808"}]}"#, "lease must be a signed"),
        (r#"{"compare": [{"lease": 1, "version": 1}]}"#, "version conflicts with"),
        (r#"{"compare": [{"range_end": "", "rangeEnd": ""}]}"#, "range_end is given twice"),
        (r#"{"success": [{"request_put": {"prev_kv": "true"}}]}"#, "prev_kv must be true or false"),
    ] {
        let error = decode::<TxnRequest>("/Txn", json).expect_err(json);
        assert!(error.message().contains(expected), "{json}: {error}");
    }
}

#[test]
fn depth_is_limited_in_known_fields_and_harmless_in_unknown_fields() {
    let nested = |open: &str, close: &str, depth| {
        format!("{}{{}}{}", open.repeat(depth), close.repeat(depth))
    };

    for depth in [DEPTH_MAX / 2, 20_000] {
        let json = nested(r#"{"success":[{"request_txn":"#, "}]}", depth);
        let error = decode::<TxnRequest>("/Txn", &json).expect_err("too deep");
        assert_eq!(error.message(), "etcdserver: too many operations in txn request");
    }
    assert!(decode::<TxnRequest>("/Txn", &nested(r#"{"new":["#, "]}", 20_000)).is_ok());
}

#[test]
fn responses_have_proto_names_quoted_integers_and_no_defaults() {
    let kv = KeyValue {
        key: Bytes::from_static(&[0xfb, 0xff]),
        mod_revision: 2,
        lease: -1,
        ..KeyValue::default()
    };
    let response = WatchResponse {
        created: true,
        cancel_reason: "a \"b\"".to_owned(),
        events: vec![Event { r#type: 1, kv: Some(kv), prev_kv: None }, Event::default()],
        ..WatchResponse::default()
    };

    let mut json = String::new();
    to_json(method("/Watch").response, &response.encode_to_vec(), &mut json).expect("well-formed");
    let expected = r#"{"created":true,"cancel_reason":"a \"b\"","events":[{"type":"DELETE","kv":{"key":"+/8=","mod_revision":"2","lease":"-1"}},{}]}"#;
    assert_eq!(json, expected);
}

#[test]
fn fuzz_seeds_and_mutations_are_handled() {
    let targets: &[(&str, Target)] = &[("etcd_gateway", etcd_gateway)];
    run_seeds(targets);
    run_mutations(targets);
}

proptest! {
    #[test]
    fn streams_are_split_after_each_object(
        objects in vec((r#"[{}\[\]"\\ a]{0,8}"#, "[ \r\n]{0,2}"), 0..5),
        fragment_bytes in 1..20_usize,
    ) {
        let mut body = String::new();
        let mut ends = Vec::new();
        for (text, space) in objects {
            body += &space;
            body += &json!({&text: [{"a": text}, []]}).to_string();
            ends.push(body.len());
        }
        prop_assert_eq!(object_ends(body.as_bytes(), fragment_bytes), ends);
    }

    #[test]
    fn any_put_survives_the_round_trip(key in vec(any::<u8>(), 0..9), lease: i64, prev_kv: bool) {
        let put = PutRequest { key: key.into(), lease, prev_kv, ..PutRequest::default() };
        let mut json = String::new();
        to_json(method("/Put").request, &put.encode_to_vec(), &mut json).expect("well-formed");
        prop_assert_eq!(decode::<PutRequest>("/Put", &json).expect("valid"), put);
    }
}
