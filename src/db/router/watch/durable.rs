//! What the server's own watchers need beyond a client's: commit times, and the meaning of tokens.

use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_storage::util::time::Timestamp;
use tokio::time::Instant;

use super::cursor::Milestone;
use super::token::Token;
use super::{ChangeBatch, Filter, Watcher};
use crate::router::Router;
use crate::router::shard_map::ShardMap;
use crate::state_machine::Event;

impl ChangeBatch {
    /// Returns the matching events with their commit times. A cross-shard transaction has the time of
    /// its earliest part, which is the commit if the primary shard has a matching event.
    pub(in crate::router) fn dated_events(&self) -> impl Iterator<Item = (Timestamp, &Event)> {
        let transactions = self.changes.chunk_by(|left, right| {
            left.txn
                .as_ref()
                .zip(right.txn.as_ref())
                .is_some_and(|(left, right)| left.id == right.id)
        });
        transactions.flat_map(|parts| {
            let time = parts.iter().map(|part| part.time).min().expect("a chunk is not empty");
            let events = parts.iter().flat_map(|part| &part.events);
            events.filter(|event| self.filter.contains(&event.key)).map(move |event| (time, event))
        })
    }

    pub(in crate::router) fn encoded_token(&self) -> Option<String> {
        self.token.as_ref().map(Token::encode)
    }
}

impl Watcher {
    /// Makes [`Self::has_caught_up`] false until the watcher has delivered all changes so far.
    pub(in crate::router) async fn mark_end(
        &mut self,
        router: &Router,
        deadline: Instant,
    ) -> Result<()> {
        self.initial_end = Some(Box::new(Milestone::now(router, &self.filter, deadline).await?));
        Ok(())
    }
}

impl Filter {
    /// Returns the first change of `shard`, which is in the layout `slices`, that a watch needs in order
    /// to resume from `token`.
    pub(in crate::router) fn first_needed(
        &self,
        token: &str,
        slices: ShardMap,
        shard: ShardId,
    ) -> Option<u64> {
        let token = Token::decode(token, self.fingerprint()).ok()?;
        let index = self.shards(slices).into_iter().position(|watched| watched == shard)?;
        if token.slices.first != slices.first {
            return Some(0);
        }
        // The token is verified against the change before its position.
        Some(token.positions.get(index)?.next.saturating_sub(1))
    }

    /// Returns the number of change log rows between two tokens, or `None` across a resharding.
    pub(in crate::router) fn rows_between(&self, earlier: &str, later: &str) -> Option<u64> {
        let decode = |token| Token::decode(token, self.fingerprint()).ok();
        let (earlier, later) = (decode(earlier)?, decode(later)?);

        let positions = earlier.positions.iter().zip(&later.positions);
        let rows = positions.map(|(earlier, later)| later.next.saturating_sub(earlier.next));
        (earlier.slices == later.slices).then(|| rows.sum())
    }
}
