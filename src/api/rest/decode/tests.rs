//! Tests the REST decoder, with the generated proto3 JSON parser as an oracle.

use kvstore_net::proto::admin::SetUserRequest;
use kvstore_net::proto::v1::{BatchPutRequest, PutRequest, RangeRequest};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::DOCUMENT_PATH;
use crate::rest::fuzzing::{decode, rest_diagnosis};
use crate::rest::transcode::to_json;

/// Decodes a request that is written as `METHOD path?query body`, without `/api/v1/`.
fn parse<M: prost::Message + Default>(request: &str) -> Result<M> {
    let mut parts = request.splitn(3, ' ');
    let [method, target, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    decode(method, &format!("/api/v1/{path}"), query, body.as_bytes())
}

fn assert_decodes<M>(request: &str, expected: serde_json::Value)
where
    M: prost::Message + Default + serde::de::DeserializeOwned + PartialEq + std::fmt::Debug,
{
    let expected: M = serde_json::from_value(expected).expect("a message");
    assert_eq!(parse::<M>(request).expect(request), expected, "{request}");
}

#[test]
fn path_query_and_body_are_merged() {
    for request in [
        r#"PUT kv/a%2Fb?ttl=5 {"key":"a/b","value":"null"}"#,
        r#"PUT kv/a/b?ttl=5&key=a/b {"ttl":5,"value":"null"}"#,
        r#"PUT kv/a/b?ttl=5.0 {"ttl":null,"key":null,"value":"null","raw":null,"other":null}"#,
        r#"PUT kv/a/b?values=json {"ttl":"5","value":null}"#,
    ] {
        assert_decodes::<PutRequest>(request, json!({"key": "a/b", "value": "null", "ttl": 5}));
    }
    assert_decodes::<PutRequest>(
        r#"PUT kv/k {"ttl":6e1,"if_version":"7.0","requestId":"7.0","value":"{\"key\":1}"}"#,
        json!({"key": "k", "ttl": 60, "ifVersion": 7, "requestId": "7.0", "value": r#"{"key":1}"#}),
    );
    assert_decodes::<RangeRequest>(
        "GET kv/range?limit=60.0&startKey=1.0&end_key=a+b&prefix=STALE&consistency=STALE",
        json!({"limit": 60, "startKey": "1.0", "endKey": "a b", "prefix": "STALE", "consistency": 2}),
    );
    assert_decodes::<TxnRequest>(
        r#"POST txn?requestId=a {"requestId":"b","operations":[{"get":{"key":null},"put":null}]}"#,
        json!({"requestId": "a", "operations": [{"get": {}}]}),
    );
    assert_decodes::<BatchPutRequest>(
        r#"POST kv/batch?ttl=5 {"ttl":"1","b":"2"}"#,
        json!({"ttl": 5, "entries": {"ttl": "1", "b": "2"}}),
    );
    assert_decodes::<SetUserRequest>(
        r#"PATCH access/users/u?roles.names=a&roles.names=b {"name":"v","roles":{"names":["c"]}}"#,
        json!({"name": "u", "roles": {"names": ["a", "b"]}}),
    );
}

#[test]
fn consistency_may_omit_its_prefix_and_be_in_any_letter_case() {
    for name in ["STALE", "stale", "Stale", "consistency_stale", "CONSISTENCY_STALE"] {
        for request in [
            format!("GET kv/range?consistency={name}"),
            format!(r#"POST range {{"consistency":"{name}"}}"#),
            format!(r#"POST range?consistency=STALE {{"consistency":"{name}"}}"#),
        ] {
            assert_decodes::<RangeRequest>(&request, json!({"consistency": "CONSISTENCY_STALE"}));
        }
    }
}

#[test]
fn errors_have_the_reason_of_the_invalid_field() {
    for (request, reason) in [
        (r#"PUT kv/k {"value": {"a": 1}}"#, Reason::InvalidJson),
        (r#"PUT kv/k {"ttl": 1.5}"#, Reason::InvalidTtl),
        (r#"PUT kv/k {"ttl": "x"}"#, Reason::InvalidTtl),
        (r#"PUT kv/k {"if_version": -1}"#, Reason::InvalidVersion),
        (r#"PUT kv/k {"requestId": 5}"#, Reason::InvalidRequestId),
        (r#"PUT kv/k {"raw": "***"}"#, Reason::InvalidValue),
        (r#"PUT kv/k {"value": "1", "raw": null, "value": "2"}"#, Reason::InvalidRequest),
        (r#"PUT kv/k {"value": "1", "raw": "AA=="}"#, Reason::InvalidValue),
        (r#"PUT kv/k {"value": null"#, Reason::InvalidJson),
        (r#"PUT kv/k {"key": "a"}"#, Reason::InvalidKey),
        (r#"PUT kv/k?ttl=5 {"ttl": 6}"#, Reason::InvalidRequest),
        (r#"PUT kv/k?if_version=5 {"ifVersion": "6"}"#, Reason::InvalidRequest),
        ("PUT kv/k []", Reason::InvalidJson),
        ("GET kv/k?key=a", Reason::InvalidKey),
        ("GET kv/range?limit=many", Reason::InvalidLimit),
        ("GET kv/range?limit=1&limit=2", Reason::InvalidRequest),
        ("GET kv/range?consistency=stal", Reason::InvalidConsistency),
        (r#"POST range {"consistency": ""}"#, Reason::InvalidConsistency),
        (r#"POST range?consistency=lease {"consistency": "stale"}"#, Reason::InvalidRequest),
        ("GET kv/range?prefix=%zz", Reason::InvalidRequest),
        (r#"POST kv/batch-get {"keys": [null]}"#, Reason::InvalidRequest),
        (r#"POST kv/batch {"a": "1", "\u0061": "2"}"#, Reason::InvalidRequest),
        (r#"POST kv/batch {"a": "1", "a": "2", "c": "3", "d": "4"}"#, Reason::LimitExceeded),
        ("POST kv/batch", Reason::InvalidRequest),
    ] {
        assert_eq!(parse::<()>(request).expect_err(request).reason(), reason, "{request}");
    }
}

#[test]
fn plain_document_error_has_a_position_and_points_to_the_document_path() {
    let error = |request| parse::<()>(request).expect_err(request);
    for (request, column) in
        [("PUT kv/k {\n\"name\": 1}", "7"), ("PUT kv/k {\n\"value\": {}}", "11")]
    {
        let error = error(request);
        assert!(error.message().ends_with(DOCUMENT_PATH), "{error:?}");
        assert_eq!(
            error.metadata()[1..],
            [("line", "2".to_owned()), ("column", column.to_owned())]
        );
    }
    for request in ["GET kv/k?name=1", r#"POST kv/batch-get {"name": 1}"#] {
        assert!(!error(request).message().contains(DOCUMENT_PATH), "{request}");
    }
}

#[test]
fn deep_json_is_read_without_recursion() {
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    assert!(parse::<()>(&format!(r#"POST txn {{"operations":{deep}}}"#)).is_err());
    assert!(parse::<()>(&format!(r#"PUT kv/k?values=json {{"value":{deep}}}"#)).is_ok());
}

#[test]
fn counts_have_no_fraction() {
    let json = to_json(&json!([4.0, "n1.0 \"2.0,", 1.05, {"get": 10.0}, [0.0]])).expect("JSON");
    assert_eq!(json, br#"[4,"n1.0 \"2.0,",1.05,{"get":10},[0]]"#);
}

/// Generates JSON for a value of `kind`. Some values have the wrong type or are out of range.
fn values(kind: Kind) -> BoxedStrategy<String> {
    let typed = match kind {
        Kind::Message(fields) => {
            let members = prop::strategy::Union::new(fields.iter().map(members));
            let members = prop::collection::vec(members, 0..3);
            members.prop_map(|members| format!("{{{}}}", members.join(" ,\n"))).boxed()
        }
        Kind::Bool => "true|false".boxed(),
        Kind::Bytes => r#""[AQ+/_-]{0,4}={0,2}""#.boxed(),
        Kind::Unsigned(_) | Kind::Signed => r#"-?[1-9][0-9]{0,20}|"-?[1-9][0-9]{0,20}"|0"#.boxed(),
        _ => r#""([aé,}]|\\n|\\"|\\u0061){0,4}""#.boxed(),
    };
    prop_oneof![20 => typed, 1 => r#"1\.5|"1s"|true|"true"|\[1?\]|\{\}|"\\ud800""#].boxed()
}

fn members(field: &'static Field) -> BoxedStrategy<String> {
    let name = prop::sample::select(vec![field.name, field.proto_name]);
    let member =
        (name, prop::collection::vec(values(field.kind), 1..3)).prop_map(move |(name, items)| {
            let value =
                if field.is_list { format!("[{}]", items.join(",")) } else { items[0].clone() };
            format!("{name:?}: {value}")
        });
    member.boxed()
}

fn transactions() -> BoxedStrategy<String> {
    values(Kind::Message(ROUTES.iter().find(|route| route.rpc == "Txn").expect("a route").fields))
}

proptest! {
    #[test]
    fn decoder_agrees_with_the_generated_parser(json in transactions()) {
        prop_assert_eq!(parse_txn(json.as_bytes()).ok(), serde_json::from_str::<TxnRequest>(&json).ok());
    }

    #[test]
    fn damaged_body_is_accepted_only_if_it_is_json(
        json in transactions(),
        at: prop::sample::Index,
        text in r#"[\[\]{},:"\x0c]{0,2}|null"#,
    ) {
        let (before, after) = json.as_bytes().split_at(at.index(json.len()));
        rest_diagnosis(&[&b"POST\n/api/v1/txn\n\n"[..], before, text.as_bytes(), &after[1..]].concat());
    }

    #[test]
    fn arbitrary_input_does_not_panic(text: String) {
        for start in ["GET\n", "GET\n/api/v1/poll\n", "GET\n/api/v1/poll\nwait=", "PUT\n/api/v1/kv/k\n\n"] {
            rest_diagnosis(format!("{start}{text}").as_bytes());
        }
    }
}
