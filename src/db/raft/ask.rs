//! The protocols that share `Request::Ask`, whose payload is opaque to the Raft layer.

/// The first byte of a payload. All values are in one enum, so that the compiler rejects a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum AskKind {
    Read = 1,
    Users = 2,
    Backup = 3,
    Observe = 4,
    ConsistencyCheck = 5,
    Inspect = 6,
    SplitSpace = 12,
    Clock = 16,
    DiskFull = 17,
    Health = 18,
    ReplicaSize = 19,
    SplitCountdown = 20,
    SplitPrediction = 21,
    LinkProbe = 24,
    Links = 27,
    LeaseWaiver = 28,
    FailoverPoll = 29,
    Resharding = 30,
    RowComparison = 35,
    Workload = 40,
    RetiredLog = 44,
    RetiredLogInventory = 45,
    TenantReport = 51,
    JobOffers = 52,
}

impl AskKind {
    /// Returns the kind of a payload, or `None` if it is empty or from a later release.
    pub fn of(payload: &[u8]) -> Option<Self> {
        let first = *payload.first()?;
        let all = [
            Self::Read,
            Self::Users,
            Self::Backup,
            Self::Observe,
            Self::ConsistencyCheck,
            Self::Inspect,
            Self::SplitSpace,
            Self::Clock,
            Self::DiskFull,
            Self::Health,
            Self::ReplicaSize,
            Self::SplitCountdown,
            Self::SplitPrediction,
            Self::LinkProbe,
            Self::Links,
            Self::LeaseWaiver,
            Self::FailoverPoll,
            Self::Resharding,
            Self::RowComparison,
            Self::Workload,
            Self::RetiredLog,
            Self::RetiredLogInventory,
            Self::TenantReport,
            Self::JobOffers,
        ];
        all.into_iter().find(|kind| *kind as u8 == first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_keep_their_first_bytes() {
        for (byte, kind) in [
            (1, AskKind::Read),
            (2, AskKind::Users),
            (3, AskKind::Backup),
            (4, AskKind::Observe),
            (5, AskKind::ConsistencyCheck),
            (6, AskKind::Inspect),
            (12, AskKind::SplitSpace),
            (16, AskKind::Clock),
            (17, AskKind::DiskFull),
            (18, AskKind::Health),
            (19, AskKind::ReplicaSize),
            (20, AskKind::SplitCountdown),
            (21, AskKind::SplitPrediction),
            (24, AskKind::LinkProbe),
            (27, AskKind::Links),
            (28, AskKind::LeaseWaiver),
            (29, AskKind::FailoverPoll),
            (30, AskKind::Resharding),
            (35, AskKind::RowComparison),
            (40, AskKind::Workload),
            (44, AskKind::RetiredLog),
            (45, AskKind::RetiredLogInventory),
            (51, AskKind::TenantReport),
            (52, AskKind::JobOffers),
        ] {
            assert_eq!(AskKind::of(&[byte, 0]), Some(kind));
        }
        assert_eq!(AskKind::of(&[]), None);
        assert_eq!(AskKind::of(&[0, 1]), None);
    }
}
