//! Fuzz targets for the decoders of Raft messages and log entries. A decoder must not panic, and
//! every input that it accepts must round-trip.

use bytes::Bytes;
use kvstore_core::cluster::ShardLayout;
use kvstore_core::command::{
    CopiedRow, Proposal, decode_outcomes, decode_proposal, encode_outcomes, encode_proposal,
};

use super::health::HealthReport;
use super::message::{Reply, Request};
use crate::state_machine::key_history::rows::{HistoryRowKey, Timeline, VersionRow};
use crate::state_machine::row_router::RowRouter;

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

/// Fuzzes the decoder of the health reports that nodes exchange.
pub fn health_report(data: &[u8]) {
    let Some(report) = HealthReport::decode(data) else { return };
    assert_eq!(HealthReport::decode(&report.encode()), Some(report));
}

/// Fuzzes the decoder of a log entry's commands.
pub fn proposal(data: &[u8]) {
    let proposal = Proposal::from_bytes(Bytes::copy_from_slice(data));
    let Ok((stamp, commands)) = decode_proposal(&proposal) else {
        return;
    };

    // Copied rows have their own encodings. Whatever a target receives must be valid there.
    let router = RowRouter::new(1, ShardLayout::ungrouped(3), ShardLayout::ungrouped(4));
    for row in commands.iter().filter_map(|command| command.change.copied_rows()).flatten() {
        history_row(row);
        let _ = router.route(&row.key, row.value.as_deref(), |_, value| {
            router.route(&row.key, value.as_deref(), |_, _| {}).expect("just routed");
        });
    }

    let encoded = encode_proposal(stamp, commands.iter());
    assert_eq!(decode_proposal(&encoded), Ok((stamp, commands)));
}

fn history_row(row: &CopiedRow) {
    if let Some(parts) = HistoryRowKey::decode(&row.key) {
        assert_eq!(parts.encode()[..], row.key[..]);
    }
    if let Some(timeline) = row.value.as_deref().and_then(Timeline::decode) {
        assert_eq!(Timeline::decode(&timeline.encode()), Some(timeline));
    }
    if let Some(version) = row.value.as_ref().and_then(VersionRow::decode) {
        assert_eq!(VersionRow::decode(&version.encode().into()), Some(version));
    }
}

/// Fuzzes the decoder of the commands' outcomes.
pub fn outcomes(data: &[u8]) {
    let Ok(outcomes) = decode_outcomes(data) else { return };
    assert_eq!(decode_outcomes(&encode_outcomes(&outcomes)), Ok(outcomes));
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    #[test]
    fn command_seeds_are_valid() {
        run_seeds(&[
            ("proposal", |seed| {
                let proposal = super::Proposal::from_bytes(seed.to_vec().into());
                super::decode_proposal(&proposal).expect("commands");
            }),
            ("outcomes", |seed| drop(super::decode_outcomes(seed).expect("outcomes"))),
        ]);
    }

    #[test]
    fn seeds_and_mutations_are_handled() {
        let targets: &[(&str, Target)] = &[
            ("raft_request", super::raft_request),
            ("raft_reply", super::raft_reply),
            ("health_report", super::health_report),
            ("proposal", super::proposal),
            ("outcomes", super::outcomes),
        ];
        run_seeds(targets);
        run_mutations(targets);
    }
}
