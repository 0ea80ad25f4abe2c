//! Postpones the automatic split.
//!
//! The state holds the remaining time instead of a deadline, so that a wrong wall clock cannot end
//! a postponement early. The meta group's leader measures the time on its monotonic clock, and
//! stores the remainder now and then (`node/controller/split_countdown`).

use serde::{Deserialize, Serialize};

use super::{ClusterState, TransitionError, refuse};

/// The operator's latest postponement. The default means that there never was one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SplitPostponement {
    /// The number of operator requests so far, which distinguishes postponements of equal length.
    pub request: u64,
    /// The time that remained when this value was stored. 0 once the postponement has ended.
    pub seconds: u32,
}

impl ClusterState {
    /// Returns the latest postponement of the automatic split.
    pub fn split_postponement(&self) -> SplitPostponement {
        self.split_postponement.unwrap_or_default()
    }

    /// Replaces the postponement, or removes it if `seconds` is 0.
    ///
    /// # Errors
    ///
    /// Fails if the split has begun, or the cluster is in etcd mode.
    pub fn postpone_split(&mut self, seconds: u32) -> Result<(), TransitionError> {
        self.check_splittable()?;
        if self.is_splitting() {
            return refuse("the split has begun; to stop it, run `kvstore cluster split --cancel`");
        }

        self.replace_split_postponement(seconds);
        Ok(())
    }

    pub(super) fn replace_split_postponement(&mut self, seconds: u32) {
        let current = self.split_postponement();
        if seconds > 0 || current.seconds > 0 {
            let request = current.request + 1;
            self.split_postponement = Some(SplitPostponement { request, seconds });
        }
    }

    /// Stores that `seconds` remain of the postponement `measured`. Returns false and changes
    /// nothing if that postponement has been replaced.
    pub fn shorten_split_postponement(
        &mut self,
        measured: SplitPostponement,
        seconds: u32,
    ) -> bool {
        let is_current = self.split_postponement == Some(measured);
        if is_current {
            self.split_postponement = Some(SplitPostponement { seconds, ..measured });
        }
        is_current
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::super::tests::newcomer;
    use super::*;
    use crate::cluster::{SplitPreference, SplitRequest};

    fn unsplit() -> ClusterState {
        let founders = ["n1", "n2", "n3", "n4"].map(newcomer).into();
        ClusterState::found_whole(founders, 4, Settings::default())
    }

    #[test]
    fn expiry_of_a_replaced_postponement_is_ignored() {
        let mut state = unsplit();
        state.postpone_split(60).expect("allowed");
        let first = state.split_postponement();
        state.postpone_split(0).expect("allowed");
        state.postpone_split(60).expect("allowed");

        assert!(!state.shorten_split_postponement(first, 0));
        assert_eq!(state.split_postponement().seconds, 60);
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    #[test]
    fn postponement_yields_to_an_explicit_split() {
        let mut state = unsplit();
        let all = state.members.keys().cloned().collect();
        state.postpone_split(60).expect("allowed");
        let split =
            state.split_on_request(SplitRequest::default(), SplitPreference::default(), &all);
        assert!(split.is_ok() && state.is_splitting());
        assert!(state.postpone_split(60).is_err_and(|it| it.0.contains("--cancel")));
    }
}
