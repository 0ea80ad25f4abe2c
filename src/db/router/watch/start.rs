//! Creates a watcher, at the ends of the change logs or at the positions of a resume token.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::try_join_all;
use kvstore_core::error::{Error, Reason, Result};
use smallvec::SmallVec;
use tokio::time::{Instant, sleep, timeout_at};

use super::cursor::{Cursor, Milestone};
use super::index::Registration;
use super::log_reader::{LogReader, Lookup};
use super::token::Token;
use super::{BEGIN_POLL, Filter, Position, Start, TOKEN_EVERY, Watcher, Watches};
use crate::router::Router;
use crate::router::shard_map::ShardMap;

/// The size of the reads of the few changes that are made while a watch starts.
const START_READ_BYTES: usize = 16 << 10;

impl Watches<'_> {
    /// Starts watching the keys of `filter`.
    ///
    /// # Errors
    ///
    /// INVALID_TOKEN; FAILED_PRECONDITION if the cluster keeps no change log; any read error.
    pub async fn watch(
        self,
        filter: Arc<Filter>,
        keys_only: bool,
        start: Start<'_>,
        deadline: Instant,
    ) -> Result<Watcher> {
        let fingerprint = filter.fingerprint();
        let token = match start {
            Start::Token(text) => Some(Token::decode(text, fingerprint)?),
            Start::Now | Start::State => None,
        };

        let mut watcher = Watcher {
            listed: Registration::new(self.hub, &filter),
            filter,
            fingerprint,
            keys_only,
            selection: None,
            slices: self.router.slices(),
            cursors: SmallVec::new(),
            scan_end: None,
            initial_end: None,
            turn: 0,
            state: VecDeque::new(),
            token_due: Instant::now(),
            timer: Box::pin(sleep(TOKEN_EVERY)),
            account: self.router.account.clone(),
            is_reading: false,
        };

        watcher.seek_to_end(self.router, deadline).await?;
        if let Some(token) = token {
            watcher.seek_to_token(self.router, &token, deadline).await?;
        } else if start == Start::State {
            watcher.begin_state();
        } else if watcher.cursors.len() > 1 {
            Box::pin(watcher.seek_to_consistent_cut(self.router, deadline)).await?;
        }
        Ok(watcher)
    }
}

impl Watcher {
    /// Moves each cursor to the end of its shard's change log. Waits for shards whose change log
    /// has not started yet.
    pub(super) async fn seek_to_end(&mut self, router: &Router, deadline: Instant) -> Result<()> {
        loop {
            let slices = router.slices();
            let shards: Vec<_> = self.filter.shards(slices).into_iter().collect();
            let ends = async {
                let next = router.watches().next_changes(slices, &shards, deadline).await?;
                let ends = shards.iter().copied().zip(next).collect();
                router.watches().end_positions(slices, ends, deadline).await
            };

            let ends = ends.await;
            match ends {
                Ok(ends) if !ends.contains(&Position::INVALID) => {
                    let cursor = |(shard, end)| {
                        Cursor::new(
                            shard,
                            end,
                            router.watches().hub.feed(router, slices, shard, end),
                        )
                    };
                    self.cursors = shards.into_iter().zip(ends).map(cursor).collect();
                    self.slices = slices;
                    self.scan_end = None;
                    self.initial_end = None;
                    return Ok(());
                }
                // A watch that has cursors was already running, so the change logs are enabled.
                Ok(_) if Instant::now() >= deadline && !self.cursors.is_empty() => {
                    let message =
                        "not all shards have started their change logs yet; resume the watch";
                    return Err(Error::new(Reason::NotServing, message));
                }
                Ok(_) if Instant::now() >= deadline => {
                    let message = "watches are not available yet; check that kvstore.watch.history-time is above 0, and run `kvstore cluster upgrade` to find outdated nodes";
                    return Err(Error::new(Reason::FailedPrecondition, message));
                }
                Ok(_) => sleep(BEGIN_POLL).await,
                Err(_) if router.is_outdated(slices) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Moves the cursors, which are at the ends of the change logs, to a consistent cut: if any part of a
    /// transaction is before the cut, so are its locks in all shards. The watcher can then skip the other
    /// parts without delivering an earlier change of their keys as if it were the latest.
    async fn seek_to_consistent_cut(&mut self, router: &Router, deadline: Instant) -> Result<()> {
        loop {
            let Ok(skipped) = timeout_at(deadline, self.skip_to_locks(router, deadline)).await
            else {
                let message = "the change logs could not be read in time; start the watch again";
                return Err(Error::new(Reason::NotServing, message));
            };
            if skipped.is_ok() || !router.is_outdated(self.slices) {
                return skipped;
            }
            self.seek_to_end(router, deadline).await?;
        }
    }

    async fn skip_to_locks(&mut self, router: &Router, deadline: Instant) -> Result<()> {
        // A transaction with a part before the cursors was prepared before this second read of the ends.
        let shards: Vec<_> = self.cursors.iter().map(|cursor| cursor.shard).collect();
        let mut cut = router.watches().next_changes(self.slices, &shards, deadline).await?;

        let mut reader =
            LogReader::new(router, self.account.clone(), self.slices, START_READ_BYTES);
        while let Some(index) = self.cursors.iter().zip(&cut).position(|(it, cut)| it.next < *cut) {
            let cursor = &self.cursors[index];
            let change = match cursor.feed.get(cursor.next) {
                Some(Lookup::Found(change)) => Some(change),
                _ => reader.get_committed(cursor.shard, cursor.next).await?,
            };
            let Some(change) = change else {
                self.move_cursors(std::iter::repeat(Position::INVALID));
                break;
            };

            for (other, position) in change.txn.iter().flat_map(|it| self.watched_positions(it)) {
                cut[other] = cut[other].max(position);
            }
            self.cursors[index].advance(&change);
        }
        Ok(())
    }

    /// Moves the cursors back to the positions in the resume token. If a position is invalid, the
    /// next message makes the client discard its state, and a new scan follows.
    ///
    /// The token's layout cannot be newer than the cursors' layout, because the ends were read
    /// linearizably after the token was issued, and a closed source serves no such read.
    async fn seek_to_token(
        &mut self,
        router: &Router,
        token: &Token,
        deadline: Instant,
    ) -> Result<()> {
        let current = self.slices;
        let next = self.cursors.iter().map(|cursor| cursor.next).collect();
        self.initial_end = Some(Box::new(Milestone { slices: current, next }));

        // A different cluster id is not an error, because a restored cluster has a new id.
        if token.cluster == router.base_route().cluster()? {
            if token.slices.first != current.first {
                self.seek_to_retired_end(router, token.slices.first);
            }
            if let Some(positions) = self.verify(router, token, deadline).await? {
                self.move_cursors(positions);
                for (index, ahead) in &token.ahead {
                    self.cursors[*index].ahead = ahead.clone();
                }
                return Ok(());
            }
        }

        self.move_cursors(std::iter::repeat(Position::INVALID));
        Ok(())
    }

    /// Returns a list that starts with the positions of `token`, if they lie in the change logs that end
    /// at the cursors.
    async fn verify(
        &self,
        router: &Router,
        token: &Token,
        deadline: Instant,
    ) -> Result<Option<Vec<Position>>> {
        let fits = token.slices == ShardMap::ungrouped(self.slices.first, self.slices.count)
            && token.positions.len() == self.cursors.len();
        if !fits {
            return Ok(None);
        }

        // A rollback may have replaced the changes that were delivered ahead, and kept the position.
        let ahead = token.ahead.iter().filter_map(|(index, ahead)| Some((*index, ahead.end()?)));
        let claims = token.positions.iter().copied().enumerate().chain(ahead);
        let checks = claims.map(|(index, claimed)| {
            let Cursor { shard, resume_at, .. } = self.cursors[index];
            router.watches().verify_position(self.slices, (shard, resume_at), claimed, deadline)
        });
        Ok(try_join_all(checks).await?.into_iter().collect())
    }

    fn move_cursors(&mut self, positions: impl IntoIterator<Item = Position>) {
        for (cursor, position) in self.cursors.iter_mut().zip(positions) {
            cursor.next = position.next;
            cursor.resume_at = position;
        }
    }
}
