//! Fuzz targets for the decoders of remote reads and watch tokens. A decoder must not panic, and
//! every message that it accepts must round-trip.

use bytes::Bytes;

use super::remote::{RemoteRead, decode_response, encode_response};
pub use super::watch::fuzzing::watch_token;

/// Fuzzes the decoder of another node's read request.
pub fn read_request(data: &[u8]) {
    let Some(read) = RemoteRead::decode(data) else { return };
    let RemoteRead { freshness, left, .. } = read;
    let shards = read.shards.clone();
    let encoded = RemoteRead { request: &read.request, shards, freshness, left }.encode();
    assert_eq!(RemoteRead::decode(&encoded), Some(read));
}

/// Fuzzes the decoder of another node's read response.
pub fn read_response(data: &[u8]) {
    let Some(response) = decode_response(&Bytes::copy_from_slice(data)) else { return };
    let decoded = decode_response(&encode_response(&response)).expect("just encoded");
    let [decoded, response] = [decoded, response].map(|it| it.map_err(|error| error.reason()));
    assert_eq!(decoded, response);
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    #[test]
    fn seeds_and_mutations_are_handled() {
        let targets: &[(&str, Target)] = &[
            ("read_request", super::read_request),
            ("read_response", super::read_response),
            ("watch_token", super::watch_token),
        ];
        run_seeds(targets);
        run_mutations(targets);
    }
}
