//! The fuzz target for the REST decoder, exported through [`crate::fuzzing`].

use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::v1::TxnRequest;
use serde::de::IgnoredAny;

use super::decode::Input;
use super::embedded::{self, ValueForm};
use super::fields;
use super::paths::Target;

/// Fuzzes the decoding of a request. Invalid input must never cause a panic or an internal error,
/// and only JSON is accepted. The input has one line each for the method, the path and the query,
/// followed by the body.
pub fn rest_diagnosis(data: &[u8]) {
    let mut lines = data.splitn(4, |byte| *byte == b'\n');
    let [method, path, query] =
        std::array::from_fn(|_| String::from_utf8_lossy(lines.next().unwrap_or_default()));
    let body = lines.next().unwrap_or_default();

    match decode::<()>(&method, &path, &query, body) {
        Ok(()) => assert!(body.is_empty() || serde_json::from_slice::<IgnoredAny>(body).is_ok()),
        Err(error) => assert_ne!(error.reason(), Reason::Internal),
    }
    assert!(embedded::without_documents(body, false).len() <= body.len());
    let _ = fields::into_query(&query, body);

    // The generated proto3 JSON parser is an oracle for the subset that it accepts.
    if let Ok(expected) = serde_json::from_slice::<TxnRequest>(body) {
        assert_eq!(decode("POST", "/api/v1/txn", "", body).ok(), Some(expected));
    }
}

/// Routes and decodes a request, with a limit of three entries in a batch.
pub(super) fn decode<M: prost::Message + Default>(
    method: &str,
    path: &str,
    query: &str,
    body: &[u8],
) -> Result<M> {
    let Target::Rpc(route, variable) = Target::parse(&method.parse().unwrap_or_default(), path)?
    else {
        return Err(Error::new(Reason::UnknownPath, "the request is not for an RPC"));
    };

    let stripped = embedded::take_parameters(route, query)?;
    let values = stripped.as_ref().map_or(ValueForm::Quoted, |(_, form)| form.values);
    let query = stripped.as_ref().map_or(query, |(query, _)| query);
    Input { route, variable: &variable, query, body, values }.decode(3)?.into_message()
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    #[test]
    fn seeds_and_mutations_are_handled() {
        let targets: &[(&str, Target)] = &[("rest_diagnosis", super::rest_diagnosis)];
        run_seeds(targets);
        run_mutations(targets);
    }
}
