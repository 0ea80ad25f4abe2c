//! Injects known bugs, and checks that the simulation finds each of them.
//!
//! Each test starts with a seed that is known to find its bug. Any change to the simulation or the
//! store may change what a seed does, so the test then searches further seeds. To pick a new seed,
//! run the test with `KVSTORE_SIM_SEEDS=20` and `--nocapture`: it lists every seed that finds the
//! bug.

use kvstore_db::injected_bugs::{self, Bug};
use kvstore_simulator::seeds::selected;

use super::lifecycle::Extent::{self, EtcdUntilFive, Full, Resharding, UntilSplit, WrongClocks};
use super::resharding::{Fault, Stage};
use super::run::{Report, run_with};
use super::workloads;

/// Maximum number of seeds to try before an injected bug counts as undetected.
const SEEDS: u64 = 60;

/// Asserts that a run with `bug` reports a violation that contains one of the `symptoms`.
fn assert_found(bug: Bug, extent: Extent, known_seed: u64, symptoms: &[&str]) {
    let run = |seed| run_with(seed, extent, || workloads::without_indexes(seed));
    assert_found_by(bug, run, known_seed, symptoms);
}

fn run_leases(seed: u64) -> Report {
    run_with(seed, UntilSplit, workloads::of_leases)
}

fn assert_found_by(bug: Bug, run: impl Fn(u64) -> Report, known_seed: u64, symptoms: &[&str]) {
    let finds = |seed: &u64| {
        let Some(violation) = injected_bugs::with(bug, || run(*seed)).violation else {
            return false;
        };
        println!("{bug:?}, seed {seed}: {violation:.300}");
        symptoms.iter().any(|symptom| violation.contains(symptom))
    };
    let is_found = match selected(0, &[])[..] {
        [] => (known_seed..known_seed + SEEDS).any(|seed| finds(&seed)),
        ref seeds => seeds.iter().copied().filter(finds).count() > 0,
    };
    assert!(is_found, "no seed found {bug:?}");
}

#[test]
#[ignore = "long"]
fn torn_batch_at_the_split_is_found() {
    assert_found_by(Bug::TornBatchAtSplit, run_busy_drains, 1, &["is torn"]);
}

#[test]
#[ignore = "long"]
fn torn_snapshot_at_the_split_is_found() {
    assert_found(Bug::TornSnapshotAtSplit, UntilSplit, 27, &["in a BatchGet"]);
}

#[test]
#[ignore = "long"]
fn read_that_ignores_later_locks_is_found() {
    let run = |seed| run_with(seed, Full, workloads::of_causality);
    assert_found_by(Bug::IgnoredLaterLocks, run, 6, &["ahead of its twin"]);
}

#[test]
#[ignore = "long"]
fn read_that_ignores_concurrent_transactions_is_found() {
    let run = |seed| run_with(seed, Full, workloads::of_atomicity);
    assert_found_by(Bug::IgnoredConcurrentTxns, run, 3, &["in a default"]);
}

#[test]
#[ignore = "long"]
fn torn_transactions_in_scans_and_watches_are_found() {
    let run = |seed| run_with(seed, Full, workloads::of_ledger);
    assert_found_by(Bug::JobWithoutSnapshot, run, 0, &["in a default Scan"]);
    assert_found_by(Bug::TornTxnInWatch, run, 0, &["at a watch token"]);
    assert_found_by(Bug::TornWatchStart, run, 0, &["in a watch from now"]);
}

#[test]
#[ignore = "long"]
fn faults_of_feeds_and_queues_are_found() {
    let run = |seed| run_with(seed, Extent::Continuity(None), workloads::of_feeds_and_queues);
    assert_found_by(Bug::TornTxnInWatch, run, 0, &["in a feed, a transfer is torn"]);
    assert_found_by(Bug::TokenBeforeChunks, run, 0, &["the feed has missed"]);
    assert_found_by(Bug::UncheckedClaim, run, 0, &["2 effects", "1 keys and 1 effects"]);
    assert_found_by(Bug::MovedRetry, run, 0, &["2 causes"]);

    let run = |seed| run_with(seed, Full, workloads::of_feeds_and_queues);
    assert_found_by(Bug::UnpinnedLog, run, 0, &["the feed was reset"]);
}

#[test]
#[ignore = "long"]
fn timeout_that_is_reported_as_a_rejection_is_found() {
    let run = |seed| run_with(seed, Full, workloads::of_atomicity);
    assert_found_by(Bug::TimeoutAsRejection, run, 2, &["was rejected, but applied"]);
}

#[test]
#[ignore = "long"]
fn rejected_batch_retry_after_the_split_is_found() {
    assert_found(Bug::BatchRetryAfterSplit, UntilSplit, 2, &["INVALID_REQUEST_ID"]);
}

#[test]
#[ignore = "long"]
fn retry_that_reads_again_is_found() {
    assert_found(Bug::RereadAfterCommit, UntilSplit, 1, &["a job is lost"]);
}

#[test]
#[ignore = "long"]
fn key_that_reappears_after_the_split_is_found() {
    assert_found_by(Bug::RelativeExpiryAtSplit, run_late_steps, 0, &["reappeared"]);
}

#[test]
#[ignore = "long"]
fn locked_key_that_expires_in_a_snapshot_is_found() {
    assert_found(Bug::LockedKeyExpiresInSnapshot, Full, 4, &["reappeared"]);
}

#[test]
#[ignore = "long"]
fn clock_correction_that_counts_as_downtime_is_found() {
    let run = |seed| run_with(seed, WrongClocks, Vec::new);
    assert_found_by(Bug::CorrectionIsDowntime, run, 0, &["expire early"]);
}

#[test]
#[ignore = "long"]
fn node_that_is_ready_without_its_data_is_found() {
    let run = |seed| run_with(seed, Full, Vec::new);
    assert_found_by(Bug::ReadyBeforeCatchUp, run, 1, &["is ready with"]);
}

#[test]
#[ignore = "long"]
fn outdated_guess_of_the_time_is_found() {
    let run = |seed| run_with(seed, WrongClocks, Vec::new);
    assert_found_by(Bug::OutdatedGuess, run, 3, &["expire early"]);
}

#[test]
#[ignore = "long"]
fn version_reuse_after_a_restore_is_found() {
    assert_found(Bug::FixedVersionGap, UntilSplit, 1, &["of register/", "got version"]);
}

#[test]
#[ignore = "long"]
fn request_ids_lost_in_a_restore_are_found() {
    assert_found(Bug::DroppedRequestIds, UntilSplit, 1, &["its retry", "restore: retry/"]);
}

#[test]
#[ignore = "long"]
fn retry_with_an_earlier_sequence_number_is_found() {
    let run = |seed| run_with(seed, Full, workloads::of_sequences);
    assert_found_by(Bug::AppliedLateDuplicate, run, 0, &["was applied again"]);
}

#[test]
#[ignore = "long"]
fn lease_that_ends_despite_renewals_is_found() {
    assert_found_by(Bug::IgnoredRenewal, run_leases, 6, &["ended early"]);
}

#[test]
#[ignore = "long"]
fn keys_that_outlive_their_lease_are_found() {
    assert_found_by(Bug::DroppedLeaseMembers, run_leases, 0, &["keys outlive"]);
}

fn run_leader_moves(seed: u64) -> Report {
    run_with(seed, UntilSplit, workloads::of_order)
}

#[test]
#[ignore = "long"]
fn retry_that_reorders_a_session_is_found() {
    assert_found_by(Bug::UnorderedRetry, run_leader_moves, 2, &["a session reordered"]);
}

#[test]
#[ignore = "long"]
fn lease_whose_keys_are_removed_one_by_one_is_found() {
    assert_found_by(Bug::PiecewiseLeaseRemoval, run_leader_moves, 0, &["one shard is torn"]);
}

#[test]
#[ignore = "long"]
fn truncated_page_token_is_found() {
    assert_found_by(Bug::TruncatedPageToken, run_leader_moves, 0, &["pagination"]);
}

fn assert_restore_point_differs(bug: Bug, known_seed: u64) {
    let run = |seed| run_with(seed, Full, workloads::of_restore_points);
    assert_found_by(bug, run, known_seed, &["differs from its snapshot"]);
}

#[test]
#[ignore = "long"]
fn restore_point_without_locked_keys_is_found() {
    assert_restore_point_differs(Bug::UnexportedLocks, 5);
}

#[test]
#[ignore = "long"]
fn restore_point_without_touches_is_found() {
    assert_restore_point_differs(Bug::UnloggedTouch, 0);
}

#[test]
#[ignore = "long"]
fn restore_point_with_a_wrong_base_is_found() {
    assert_restore_point_differs(Bug::UnanchoredBase, 0);
}

fn run_indexes(seed: u64) -> Report {
    run_with(seed, Full, workloads::of_indexes)
}

#[test]
#[ignore = "long"]
fn stale_index_entry_is_found() {
    let symptoms = ["differs from its scan", "matches no document"];
    assert_found_by(Bug::StaleIndexEntry, run_indexes, 0, &symptoms);
}

#[test]
#[ignore = "long"]
fn index_entry_that_outlives_its_document_is_found() {
    assert_found_by(
        Bug::ImmortalIndexEntry,
        run_indexes,
        0,
        &["matches no document", "IndexMismatch"],
    );
}

#[test]
#[ignore = "long"]
fn index_backfill_that_skips_a_key_is_found() {
    assert_found_by(Bug::SkippedBackfillKey, run_indexes, 4, &["differs from its scan"]);
}

#[test]
#[ignore = "long"]
fn index_order_without_committed_intents_is_found() {
    assert_found_by(Bug::UnorderedIntents, run_indexes, 4, &["differs from its scan"]);
}

#[test]
#[ignore = "long"]
fn index_without_overflow_entries_is_found() {
    assert_found_by(Bug::MissingOverflowEntry, run_indexes, 0, &["differs from its scan"]);
}

#[test]
#[ignore = "long"]
fn index_without_hashed_entries_is_found() {
    assert_found_by(Bug::MissingHashedEntry, run_indexes, 0, &["differs from its scan"]);
}

#[test]
#[ignore = "long"]
fn stale_index_entry_of_an_element_is_found() {
    let symptoms = ["differs from its scan", "matches no document", "IndexMismatch"];
    assert_found_by(Bug::StaleElementEntry, run_indexes, 3, &symptoms);
}

#[test]
#[ignore = "long"]
fn query_that_trusts_an_inexact_index_key_is_found() {
    assert_found_by(Bug::TrustedInexactKey, run_indexes, 0, &["differs from its scan"]);
}

fn run_etcd(seed: u64) -> Report {
    run_with(seed, EtcdUntilFive, workloads::etcd::all)
}

#[test]
#[ignore = "long"]
fn etcd_progress_that_overtakes_events_is_found() {
    assert_found_by(Bug::EarlyProgress, run_etcd, 1, &["a progress revision precedes"]);
}

#[test]
#[ignore = "long"]
fn etcd_keys_that_vanish_with_their_history_are_found() {
    assert_found_by(Bug::TrimmedLiveKeys, run_etcd, 2, &["differs from the state at its revision"]);
}

#[test]
#[ignore = "long"]
fn fixed_timeout_of_a_large_append_is_found() {
    assert_found(Bug::FixedTransferTimeout, Full, 0, &["the overload"]);
}

fn run_busy_drains(seed: u64) -> Report {
    let faults = &[(Stage::CatchingUp, Fault::SustainedLoad)];
    run_with(seed, Resharding(Some(faults)), workloads::of_transactions)
}

const LATE_STEPS: &[(Stage, Fault)] =
    &[(Stage::Copying, Fault::LateTargets), (Stage::Draining, Fault::LateSource)];

fn run_late_steps(seed: u64) -> Report {
    run_with(seed, Extent::WithoutHistory(Some(LATE_STEPS)), workloads::of_expiry_at_switch)
}

fn run_watched_late_steps(seed: u64) -> Report {
    run_with(seed, Extent::Continuity(Some(LATE_STEPS)), workloads::of_watch_continuity)
}

fn run_stalled_switches(seed: u64) -> Report {
    let faults = &[(Stage::TargetsOpen, Fault::StalledMetaGroup)];
    run_with(seed, Resharding(Some(faults)), workloads::of_versions)
}

fn run_corrupt_leaders(seed: u64) -> Report {
    let faults = &[(Stage::Planned, Fault::CorruptLeader)];
    run_with(seed, Resharding(Some(faults)), workloads::of_versions)
}

/// The aimed faults alone must cause no violation.
#[test]
#[ignore = "long"]
fn resharding_scenarios_pass_without_a_bug() {
    for seed in selected(1, &[]) {
        for run in [run_busy_drains, run_late_steps, run_watched_late_steps, run_stalled_switches] {
            assert_eq!(run(seed).violation, None, "seed {seed}");
        }
    }
}

#[test]
#[ignore = "long"]
fn resharding_that_closes_with_a_prepared_transaction_is_found() {
    assert_found_by(Bug::CloseWithPreparedTxn, run_busy_drains, 1, &["is torn"]);
}

#[test]
#[ignore = "long"]
fn resharding_repairs_corrupt_leaders_without_a_bug() {
    for seed in selected(1, &[]) {
        assert_eq!(run_corrupt_leaders(seed).violation, None, "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn resharding_that_spreads_corruption_is_found() {
    assert_found_by(Bug::UnverifiedCopy, run_corrupt_leaders, 0, &["corruption has spread"]);
}

#[test]
#[ignore = "long"]
fn resharding_with_the_last_version_of_one_source_is_found() {
    let run = |seed| run_with(seed, Resharding(Some(&[])), workloads::of_versions);
    assert_found_by(Bug::OneSourceVersion, run, 0, &["got version"]);
}

#[test]
#[ignore = "long"]
fn resharding_that_repeats_or_loses_watch_events_is_found() {
    let symptoms = ["twice or out of order", "missed an event", "the watch event", "in the mirror"];
    for bug in [Bug::UnforwardedExpiry, Bug::SkippedTargetHead] {
        assert_found_by(bug, run_watched_late_steps, 0, &symptoms);
    }
}

#[test]
#[ignore = "long"]
fn resharding_with_the_clock_of_one_source_is_found() {
    assert_found_by(Bug::OneSourceClock, run_late_steps, 0, &["reappeared"]);
}

#[test]
#[ignore = "long"]
fn resharding_that_drops_the_fingerprint_of_a_merged_batch_is_found() {
    let run = |seed| run_with(seed, Resharding(Some(&[])), workloads::of_per_shard_batches);
    assert_found_by(Bug::MergedBatchWithoutFingerprint, run, 0, &["unwritten"]);
}

#[test]
#[ignore = "long"]
fn resharding_that_reopens_a_source_without_the_fence_is_found() {
    assert_found_by(Bug::ReopenWithoutFence, run_stalled_switches, 0, &["got version"]);
}

#[test]
#[ignore = "long"]
fn resharding_that_ignores_the_time_lost_in_an_election_is_found() {
    let extent = Resharding(Some(&[(Stage::CatchingUp, Fault::LaggingSuccessor)]));
    let run = |seed| run_with(seed, extent, workloads::of_expiry_at_switch);
    assert_found_by(Bug::UnmatchedOrigin, run, 0, &["expired early"]);
}

fn assert_history_differs(bug: Bug) {
    let run = |seed| run_with(seed, Extent::Continuity(None), workloads::of_key_history);
    assert_found_by(bug, run, 0, &["the history differs"]);
}

#[test]
#[ignore = "long"]
fn history_without_cross_shard_writes_is_found() {
    assert_history_differs(Bug::UnrecordedIntent);
}

#[test]
#[ignore = "long"]
fn history_without_cross_shard_authors_is_found() {
    assert_history_differs(Bug::UnattributedIntent);
}

#[test]
#[ignore = "long"]
fn history_without_expiry_is_found() {
    assert_history_differs(Bug::UnrecordedExpiry);
}

#[test]
#[ignore = "long"]
fn shard_that_ignores_quota_marks_is_found() {
    let run = |seed| run_with(seed, Extent::Full, workloads::of_quotas);
    assert_found_by(Bug::IgnoredQuotaMark, run, 1, &["is not stopped"]);
}

#[test]
#[ignore = "long"]
fn history_that_is_dated_on_arrival_is_found() {
    let run = |seed| run_with(seed, Extent::Continuity(None), workloads::of_past_states);
    assert_found_by(Bug::DatedOnArrival, run, 0, &["never existed"]);
}
