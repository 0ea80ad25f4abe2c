//! Chooses the one candidate of an early election from the voters' responses to a poll.

use std::collections::BTreeSet;

use super::messages::{GroupTerm, Stance, Supporter};
use crate::raft::types::ReplicaId;

/// How a candidate starts its election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Campaign {
    /// The election overrides the leader's lease.
    WithWaiver,
    /// The lease has expired, so an ordinary election can succeed.
    WithPreVote,
}

/// Returns the best-ranked supporter whose log is recent enough to win the votes of a quorum of
/// supporters. Returns `None` if there is no such supporter, or if it must still wait for the lease.
pub(super) fn choose_candidate(
    term: GroupTerm,
    stances: &[Stance],
    is_quorum: impl Fn(&BTreeSet<ReplicaId>) -> bool,
) -> Option<(ReplicaId, Campaign)> {
    let mut supporters = Vec::new();
    for stance in stances {
        match stance {
            Stance::Supports(supporter) => supporters.push(*supporter),
            Stance::Abstains => {}
            Stance::HasNewerVote => return None,
        }
    }

    let log_end = |voter: &Supporter| (voter.last_term, voter.last_index);
    let can_win = |candidate: &&Supporter| {
        let voters = supporters.iter().filter(|voter| log_end(voter) <= log_end(candidate));
        is_quorum(&voters.map(|voter| voter.replica).collect())
    };
    let candidate = supporters.iter().filter(can_win).min_by_key(|it| (it.rank, it.replica))?;

    // The candidate's last entry determines whose lease the voters let it override.
    if candidate.last_term == term && supporters.iter().any(|voter| voter.has_waiver) {
        return Some((candidate.replica, Campaign::WithWaiver));
    }
    let has_lease_expired = supporters.iter().all(|voter| !voter.withholds_vote);
    has_lease_expired.then_some((candidate.replica, Campaign::WithPreVote))
}

#[cfg(test)]
mod tests {
    use super::super::messages::Rank;
    use super::*;
    use crate::node::leader_placement::Fitness;
    use crate::raft::types::{GroupId, LeaderId};

    const fn term(term: u64) -> GroupTerm {
        GroupTerm::new(GroupId(0), LeaderId { term, node_id: 9 })
    }

    /// Returns fit supporters with waivers, which are numbered from 0 in placement order.
    fn supporters(last_indexes: &[u64]) -> Vec<Supporter> {
        let supporter = |(position, last_index): (u32, &u64)| Supporter {
            replica: position.into(),
            last_term: term(2),
            last_index: *last_index,
            rank: Rank { fitness: Fitness::Fit, has_backlog: false, position },
            has_waiver: true,
            withholds_vote: true,
        };
        (0..).zip(last_indexes).map(supporter).collect()
    }

    fn choose(voters: usize, supporters: &[Supporter]) -> Option<(ReplicaId, Campaign)> {
        let mut stances: Vec<_> = supporters.iter().copied().map(Stance::Supports).collect();
        stances.push(Stance::Abstains);
        let is_quorum = |replicas: &BTreeSet<ReplicaId>| 2 * replicas.len() > voters;
        let choice = choose_candidate(term(2), &stances, is_quorum);

        stances.reverse();
        assert_eq!(choose_candidate(term(2), &stances, is_quorum), choice);
        stances.push(Stance::HasNewerVote);
        assert_eq!(choose_candidate(term(2), &stances, is_quorum), None);
        choice
    }

    #[test]
    fn candidate_needs_a_quorum_of_supporters_without_a_longer_log() {
        let candidate = |voters, logs: &[u64]| choose(voters, &supporters(logs)).map(|it| it.0);
        assert_eq!(candidate(3, &[7]), None);
        assert_eq!(candidate(3, &[7, 7]), Some(0));
        assert_eq!(candidate(3, &[6, 7]), Some(1));
        assert_eq!(candidate(5, &[7, 7]), None);
        assert_eq!(candidate(5, &[6, 6, 7]), Some(2));
        assert_eq!(candidate(5, &[5, 6, 6, 7]), Some(1));
    }

    #[test]
    fn unfit_voter_campaigns_only_if_no_other_can_win() {
        for (fitness, has_backlog) in
            [(Fitness::Cordoned, false), (Fitness::Stalled, false), (Fitness::Fit, true)]
        {
            let mut voters = supporters(&[7, 7]);
            voters[0].rank = Rank { fitness, has_backlog, position: 0 };
            assert_eq!(choose(3, &voters), Some((1, Campaign::WithWaiver)));

            voters[0].last_index += 1;
            assert_eq!(choose(3, &voters), Some((0, Campaign::WithWaiver)));
        }
    }

    #[test]
    fn candidate_waits_for_the_lease_unless_a_supporter_has_a_waiver() {
        let mut voters = supporters(&[7, 7]);
        voters[0].has_waiver = false;
        assert_eq!(choose(3, &voters), Some((0, Campaign::WithWaiver)));

        voters[1].has_waiver = false;
        voters[0].withholds_vote = false;
        assert_eq!(choose(3, &voters), None);

        voters[1].withholds_vote = false;
        assert_eq!(choose(3, &voters), Some((0, Campaign::WithPreVote)));
    }

    #[test]
    fn waiver_needs_an_entry_of_its_term() {
        let mut voters = supporters(&[7, 7]);
        for voter in &mut voters {
            voter.last_term = term(1);
        }
        assert_eq!(choose(3, &voters), None);
    }
}
