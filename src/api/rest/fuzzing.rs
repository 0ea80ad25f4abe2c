//! The fuzz target for REST error diagnosis, exported through [`crate::api::fuzzing`].

use http::Method;
use serde::de::IgnoredAny;

use super::embedded::{self, LineBreaks, ValueForm};
use super::{diagnose, fields};
use crate::api::memory::CallMemory;
use crate::error::Reason;
use crate::types::RequestLimits;

/// Fuzzes the diagnosis and normalization of a request. Invalid input must never cause a panic or an
/// internal error. The input has one line each for the method, the path, the query and the generated
/// router's error message, followed by the body. Embedded documents must survive a round trip.
pub fn rest_diagnosis(data: &[u8]) {
    let mut lines = data.splitn(5, |byte| *byte == b'\n');
    let mut line = || String::from_utf8_lossy(lines.next().unwrap_or_default());
    let (method, path, query, message) = (line(), line(), line(), line());
    let body = lines.next().unwrap_or_default();
    let Ok(method) = method.parse::<Method>() else { return };

    let limits = RequestLimits { batch_entries: 3, ..RequestLimits::default() };
    if let Err(error) = diagnose::before(&method, &path, &query, body, &limits) {
        assert_ne!(error.reason(), Reason::Internal);
    }
    let code = i32::from(tonic::Code::InvalidArgument);
    let response = serde_json::json!({ "code": code, "message": message }).to_string();
    let error = diagnose::after(response.as_bytes(), &method, &path, &query, body);
    assert_ne!(error.expect("every rejection gets a reason").reason(), Reason::Internal);

    let _ = embedded::take_parameter(&method, &path, &query);
    let is_map = diagnose::is_map(&path);
    if let Ok(quoted) = embedded::quote(body, is_map, &CallMemory::default()) {
        assert!(quoted.len() <= embedded::quoted_bytes_max(body));
        serde_json::from_slice::<IgnoredAny>(&quoted).expect("the result is JSON");
        assert!(is_map || ValueForm::Embedded.response(quoted, LineBreaks::Keep) == body);
    }

    let _ = fields::normalize_query(&query);
    if let Some(normalized) = fields::normalize_body(body) {
        serde_json::from_slice::<IgnoredAny>(normalized.as_ref()).expect("the result is JSON");
    }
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
