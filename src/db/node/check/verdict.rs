//! Compares the results of a group's replicas, and decides which replicas to replace. No I/O.

use std::collections::BTreeMap;

use kvstore_core::cluster::NodeName;
use kvstore_core::types::ShardId;
use kvstore_net::proto::admin::{GroupCheck, ReplicaCheck};
use kvstore_net::proto::raft::StateDigest;

use crate::raft::types::{GroupId, ReplicaId};
use crate::state_machine::indexes::audit::IndexFault;

/// Maximum number of faulty indexes that a report describes, which bounds the size of its pages.
const FAULTS_SHOWN_MAX: usize = 8;

/// The outcome of a check of one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Every replica has the same hash and intact files.
    Consistent,
    /// Some replica has no result, and the others show no fault.
    Inconclusive,
    /// Some replica has corrupt files, and no hashes differ.
    Corrupt,
    /// Some replica differs from the majority.
    Diverged,
    /// The replicas' hashes differ, and no hash is shared by a majority.
    NoMajority,
    /// No hashes differ and no files are corrupt, but an index does not match the documents.
    IndexMismatch,
}

impl Verdict {
    /// Returns the name in the API and in metric labels.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Consistent => "consistent",
            Self::Inconclusive => "inconclusive",
            Self::Corrupt => "corrupt",
            Self::Diverged => "diverged",
            Self::NoMajority => "no_majority",
            Self::IndexMismatch => "index_mismatch",
        }
    }
}

/// The outcome of a check for one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaStatus {
    /// No fault was found.
    Ok,
    /// The replica has no result that can be compared.
    Unavailable,
    /// A block fails its checksum, or cannot be read.
    Corrupt,
    /// The hash differs from the majority's.
    Diverged,
    /// The hash differs from another replica's, and there is no majority.
    Disputed,
}

impl ReplicaStatus {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unavailable => "unavailable",
            Self::Corrupt => "corrupt",
            Self::Diverged => "diverged",
            Self::Disputed => "disputed",
        }
    }
}

/// One replica's part of a [`GroupReport`].
#[derive(Debug, Clone)]
pub struct ReplicaReport {
    pub node: NodeName,
    pub(crate) replica: ReplicaId,
    pub(crate) is_voter: bool,
    pub status: ReplicaStatus,
    /// The reason for a status other than `Ok`.
    pub detail: String,
    pub digest: Option<StateDigest>,
    /// Bytes whose checksums were verified; `None` if the engine cannot scrub.
    pub(crate) verified_bytes: Option<u64>,
    /// True if the replica's node has accepted the request to replace it.
    pub(crate) is_replacing: bool,
    /// True if the replica has applied the check's log entry, and so takes part in quorums.
    pub(crate) is_running: bool,
    /// The indexes that do not match the replica's documents. They do not affect `status`, because the
    /// replica is still a valid source for repairing a corrupt replica.
    pub(crate) index_faults: Vec<IndexFault>,
}

impl ReplicaReport {
    pub(super) const fn new(node: NodeName, replica: ReplicaId, is_voter: bool) -> Self {
        Self {
            node,
            replica,
            is_voter,
            status: ReplicaStatus::Ok,
            detail: String::new(),
            digest: None,
            verified_bytes: None,
            is_replacing: false,
            is_running: false,
            index_faults: Vec::new(),
        }
    }

    pub(super) fn fail(&mut self, status: ReplicaStatus, detail: String) {
        self.status = status;
        self.detail = detail;
    }
}

/// The result of a check of one group.
#[derive(Debug, Clone)]
pub struct GroupReport {
    pub(crate) group: GroupId,
    /// The shard's number as clients see it; `None` for the meta group.
    pub(crate) shard: Option<ShardId>,
    pub verdict: Verdict,
    /// The log index of the compared hashes; 0 if there are none.
    pub index: u64,
    /// The reason why the check could not start, or a description of the faulty indexes.
    pub(crate) detail: String,
    pub replicas: Vec<ReplicaReport>,
}

impl GroupReport {
    /// Returns an inconclusive report without replicas.
    pub(super) const fn new(group: GroupId, shard: Option<ShardId>) -> Self {
        let detail = String::new();
        let replicas = Vec::new();
        Self { group, shard, verdict: Verdict::Inconclusive, index: 0, detail, replicas }
    }

    /// Evaluates the replicas' results, and sets the verdict and the replicas' statuses.
    pub(super) fn compare(&mut self) {
        self.compare_digests();

        let faults = self.index_faults();
        if faults.is_empty() {
            return;
        }
        let shown: Vec<_> = faults.values().copied().take(FAULTS_SHOWN_MAX).collect();
        let rest = match faults.len() - shown.len() {
            0 => String::new(),
            more => format!("; and {more} more"),
        };
        self.detail = shown.join("; ") + &rest;

        if matches!(self.verdict, Verdict::Consistent | Verdict::Inconclusive) {
            self.verdict = Verdict::IndexMismatch;
        }
    }

    /// Returns the description of each index that needs a rebuild, by name. Faults of diverged
    /// replicas are left out, because replacing those replicas repairs them.
    pub(super) fn index_faults(&self) -> BTreeMap<&str, &str> {
        let stays =
            |it: &&ReplicaReport| it.digest.is_some() && it.status != ReplicaStatus::Diverged;
        let faults = self.replicas.iter().filter(stays).flat_map(|replica| &replica.index_faults);
        faults.map(|fault| (fault.name.as_str(), fault.description.as_str())).collect()
    }

    fn compare_digests(&mut self) {
        self.keep_one_index();
        let hash = |replica: &ReplicaReport| replica.digest.map(|digest| digest.hash);
        let hashes: Vec<u64> = self.replicas.iter().filter_map(hash).collect();
        if hashes.iter().all(|other| *other == hashes[0]) {
            self.verdict = if self.has(ReplicaStatus::Corrupt) {
                Verdict::Corrupt
            } else if hashes.is_empty() || self.has(ReplicaStatus::Unavailable) {
                Verdict::Inconclusive
            } else {
                Verdict::Consistent
            };
            return;
        }

        let majority =
            hashes.into_iter().find(|it| self.is_majority(|replica| hash(replica) == Some(*it)));
        self.verdict = if majority.is_some() { Verdict::Diverged } else { Verdict::NoMajority };
        for replica in self.replicas.iter_mut().filter(|replica| replica.digest.is_some()) {
            if majority.is_some() && hash(replica) != majority {
                let detail =
                    format!("the replica differs from the majority at log index {}", self.index);
                replica.fail(ReplicaStatus::Diverged, detail);
            } else if majority.is_none() && replica.status == ReplicaStatus::Ok {
                replica.status = ReplicaStatus::Disputed;
            }
        }
    }

    /// Keeps only the digests taken at the lowest log index. Replicas can hash their state at
    /// different indexes, because a retried proposal can put the check's entry in the log twice. A
    /// replica that skips the first copy by installing a snapshot then hashes at the second copy.
    fn keep_one_index(&mut self) {
        let indexes = self.replicas.iter().filter_map(|replica| Some(replica.digest?.index));
        self.index = indexes.min().unwrap_or(0);
        for replica in &mut self.replicas {
            let other = replica.digest.take_if(|digest| digest.index != self.index);
            if let Some(other) = other.filter(|_| replica.status == ReplicaStatus::Ok) {
                let detail = format!(
                    "the replica computed its hash at log index {}, expected index {}",
                    other.index, self.index
                );
                replica.fail(ReplicaStatus::Unavailable, detail);
            }
        }
    }

    fn has(&self, status: ReplicaStatus) -> bool {
        self.replicas.iter().any(|replica| replica.status == status)
    }

    /// True if the replicas that satisfy `matches` are a majority of the voters. A single voter is
    /// not enough, because no other replica confirms its state.
    fn is_majority(&self, matches: impl Fn(&ReplicaReport) -> bool) -> bool {
        let voters = self.replicas.iter().filter(|replica| replica.is_voter);
        let matching = voters.clone().filter(|replica| matches(replica)).count();
        matching >= 2 && 2 * matching > voters.count()
    }

    /// Returns the positions of the replicas to replace.
    pub(super) fn replacements(&self) -> Vec<usize> {
        let status = match self.verdict {
            // Replace only the diverged replicas. A corrupt replica whose hash agrees with the
            // majority stays until the next check, because its replacement could be copied from a
            // diverged leader.
            Verdict::Diverged => ReplicaStatus::Diverged,
            Verdict::Corrupt if self.is_majority(|it| it.status == ReplicaStatus::Ok) => {
                ReplicaStatus::Corrupt
            }
            _ => return Vec::new(),
        };

        // Replace at most one meta group replica per check, because each replacement restarts a
        // node.
        let limit = if self.group == GroupId::META { 1 } else { usize::MAX };
        let positions = 0..self.replicas.len();
        positions.filter(|position| self.replicas[*position].status == status).take(limit).collect()
    }

    /// Converts the report for the admin API.
    pub(super) fn to_proto(&self) -> GroupCheck {
        let replica = |replica: &ReplicaReport| ReplicaCheck {
            node: replica.node.0.clone(),
            result: replica.status.as_str().to_owned(),
            detail: replica.detail.clone(),
            hash: replica.digest.map_or_default(|it| format!("{:016x}", it.hash)),
            keys: replica.digest.map_or(0, |digest| digest.keys),
            verified_bytes: replica.verified_bytes,
            replacing: replica.is_replacing,
        };

        GroupCheck {
            shard: self.shard.map(|shard| shard.0),
            result: self.verdict.as_str().to_owned(),
            index: self.index,
            detail: self.detail.clone(),
            replicas: self.replicas.iter().map(replica).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the comparison on replicas that are described by a string with one word per replica. In
    /// a word, a letter stands for the replica's hash, `?` means unavailable, `!` means corrupt,
    /// `+` means hashed at a later log index, `~` means learner, and `#` means a faulty index.
    fn compared(group: GroupId, replicas: &str) -> GroupReport {
        let mut report = GroupReport::new(group, None);
        for (id, word) in (1..).zip(replicas.split_whitespace()) {
            let mut replica = ReplicaReport::new("n".into(), id, !word.contains('~'));
            let index = 7 + u64::from(word.contains('+'));
            let hash = word.chars().find(char::is_ascii_lowercase);
            replica.digest = hash.map(|hash| StateDigest { index, hash: hash.into(), keys: 0 });
            if word.contains('!') {
                replica.status = ReplicaStatus::Corrupt;
            } else if word.contains('?') {
                replica.status = ReplicaStatus::Unavailable;
            }
            if word.contains('#') {
                let description = "rebuild by-status".to_owned();
                replica.index_faults.push(IndexFault { name: "by-status".to_owned(), description });
            }
            report.replicas.push(replica);
        }
        report.compare();
        report
    }

    fn compare(group: GroupId, replicas: &str) -> (Verdict, Vec<usize>) {
        let report = compared(group, replicas);
        (report.verdict, report.replacements())
    }

    #[test]
    fn only_a_majority_of_voters_replaces_a_replica() {
        let cases: [(&str, Verdict, &[usize]); 20] = [
            ("a", Verdict::Consistent, &[]),
            ("a a a", Verdict::Consistent, &[]),
            ("", Verdict::Inconclusive, &[]),
            ("a a ?", Verdict::Inconclusive, &[]),
            ("a a b+", Verdict::Inconclusive, &[]),
            ("b a a", Verdict::Diverged, &[0]),
            ("a b a c a", Verdict::Diverged, &[1, 3]),
            ("a a a b ?", Verdict::Diverged, &[3]),
            ("a a ? b~", Verdict::Diverged, &[3]),
            ("a! a b", Verdict::Diverged, &[2]),
            ("a b", Verdict::NoMajority, &[]),
            ("a b~", Verdict::NoMajority, &[]),
            ("a b c", Verdict::NoMajority, &[]),
            ("a b !", Verdict::NoMajority, &[]),
            ("a a b ? ?", Verdict::NoMajority, &[]),
            ("a b ? a~ a~", Verdict::NoMajority, &[]),
            ("a a a!", Verdict::Corrupt, &[2]),
            ("! a a", Verdict::Corrupt, &[0]),
            ("a! a ?", Verdict::Corrupt, &[]),
            ("a!", Verdict::Corrupt, &[]),
        ];
        for (replicas, verdict, replaced) in cases {
            assert_eq!(compare(GroupId(0), replicas), (verdict, replaced.to_vec()), "{replicas}");
        }
    }

    #[test]
    fn faulty_index_needs_a_rebuild_unless_its_replica_is_replaced() {
        let cases: [(&str, Verdict, &[usize], bool); 7] = [
            ("a#", Verdict::IndexMismatch, &[], true),
            ("a# a# a#", Verdict::IndexMismatch, &[], true),
            ("a# a# ?", Verdict::IndexMismatch, &[], true),
            ("a a b#", Verdict::Diverged, &[2], false),
            ("a# a# b", Verdict::Diverged, &[2], true),
            ("a b#", Verdict::NoMajority, &[], true),
            ("a# a# a#!", Verdict::Corrupt, &[2], true),
        ];
        for (replicas, verdict, replaced, needs_rebuild) in cases {
            let report = compared(GroupId(0), replicas);
            assert_eq!(
                (report.verdict, &report.replacements()[..]),
                (verdict, replaced),
                "{replicas}"
            );
            assert_eq!(report.detail, if needs_rebuild { "rebuild by-status" } else { "" });
        }
    }

    #[test]
    fn one_meta_replica_is_replaced_per_check() {
        assert_eq!(compare(GroupId::META, "a b a c a"), (Verdict::Diverged, vec![1]));
    }
}
