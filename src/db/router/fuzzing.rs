//! Fuzz targets for the decoders of remote reads, resharding messages, watch tokens, jobs and feeds.
//! A decoder must not panic, and every message that it accepts must round-trip.

use bytes::Bytes;

pub use super::feeds::fuzzing::feed_chunk;
pub use super::queues::fuzzing::job;
use super::remote::{RemoteRead, decode_response, encode_response};
pub use super::watch::fuzzing::watch_token;
use crate::node::controller::resharding::messages::check_round_trip;

/// Fuzzes the decoder of another node's read request.
pub fn read_request(data: &[u8]) {
    let Some(read) = RemoteRead::decode(data) else { return };
    let RemoteRead { freshness, left, .. } = read;
    let shards = read.shards.clone();
    let encoded = RemoteRead { request: &read.request, shards, freshness, left }.encode();
    assert_eq!(RemoteRead::decode(&encoded), Some(read));
}

/// Fuzzes the decoder of another node's read response, and that of the partial totals in pages and
/// page tokens.
pub fn read_response(data: &[u8]) {
    super::totals::fuzzing::check(data);

    let Some(response) = decode_response(&Bytes::copy_from_slice(data)) else { return };
    let decoded = decode_response(&encode_response(&response)).expect("just encoded");
    let [decoded, response] = [decoded, response].map(|it| it.map_err(|error| error.reason()));
    assert_eq!(decoded, response);
}

/// Fuzzes the decoders of the requests and responses of resharding.
pub fn resharding_message(data: &[u8]) {
    check_round_trip(data);
    crate::node::retired_logs::messages::check_round_trip(data);
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    #[test]
    fn resharding_seeds_are_valid() {
        run_seeds(&[("resharding_message", |seed| assert!(super::check_round_trip(seed)))]);
    }

    #[test]
    fn seeds_and_mutations_are_handled() {
        let targets: &[(&str, Target)] = &[
            ("feed_chunk", super::feed_chunk),
            ("job", super::job),
            ("read_request", super::read_request),
            ("read_response", super::read_response),
            ("resharding_message", super::resharding_message),
            ("watch_token", super::watch_token),
        ];
        run_seeds(targets);
        run_mutations(targets);
    }
}
