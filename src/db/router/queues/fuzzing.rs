//! The fuzz target for jobs, exported through [`crate::router::fuzzing`].

use bytes::Bytes;
use kvstore_core::types::Value;

use super::job::{Claim, JobDocument};

/// Fuzzes the parsers of claims and of job documents, both of which users can supply.
pub fn job(data: &[u8]) {
    let claim = str::from_utf8(data).ok().and_then(|text| Claim::parse(text).ok());
    if let Some(claim) = claim {
        assert!(claim.key().as_str().ends_with(&claim.job.to_string()));
        assert_eq!(Claim::parse(&claim.to_string()).ok(), Some(claim));
    }

    let stored = Value::Json(Bytes::copy_from_slice(data));
    if let Some(job) = JobDocument::decode(&stored) {
        assert!(job.next_backoff() >= u64::from(job.backoff));
        let encoded = job.encode();
        assert_eq!(JobDocument::decode(&encoded).expect("just encoded").encode(), encoded);
    }
}
