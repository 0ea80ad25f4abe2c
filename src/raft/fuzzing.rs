//! Fuzz targets for the Raft message decoders. A decoder must not panic, and every message that it
//! accepts must round-trip.

use bytes::Bytes;

use super::message::{Reply, Request};

/// Fuzzes the request decoder.
pub fn raft_request(data: &[u8]) {
    let Some((envelope, request)) = Request::decode(&Bytes::copy_from_slice(data)) else { return };
    let encoded = request.encode(&envelope);
    let (decoded_envelope, decoded) = Request::decode(&encoded).expect("just encoded");
    assert_eq!((decoded_envelope, decoded.encode(&envelope)), (envelope, encoded));
}

/// Fuzzes the reply decoder.
pub fn raft_reply(data: &[u8]) {
    let Some(reply) = Reply::decode(&Bytes::copy_from_slice(data)) else { return };
    assert_eq!(Reply::decode(&reply.encode()), Some(reply));
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    #[test]
    fn seeds_and_mutations_are_handled() {
        let targets: &[(&str, Target)] =
            &[("raft_request", super::raft_request), ("raft_reply", super::raft_reply)];
        run_seeds(targets);
        run_mutations(targets);
    }
}
