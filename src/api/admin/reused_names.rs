//! Keeps a new user from inheriting the leases and request ids of a deleted user of the same name.

use kvstore_core::cluster::key_hash;
use kvstore_db::raft::types::random_id;

use super::cluster::UserMutation;

/// Extends `set_user`, so that it gives the user an incarnation if it reuses a deleted name.
pub(super) fn with_incarnation(name: String, mut set_user: UserMutation) -> UserMutation {
    Box::new(move |document| {
        let is_reused = document.was_deleted(&name);
        let done = set_user(document)?;
        if is_reused {
            document.set_incarnation(&name, key_hash(random_id().as_bytes()));
        }
        Ok(done)
    })
}
