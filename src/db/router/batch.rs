//! Batch writes. A cross-shard batch runs as a transaction, unless the client allows each shard to
//! store its part independently.
//!
//! If only some of those parts are stored, the error reports the remaining keys: `unknown` and
//! `not_applied` are counts, and `unknown_keys` and `not_applied_keys` are JSON lists of the first
//! few keys.

use std::collections::BTreeSet;
use std::future::Future;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use kvstore_core::cluster::Capability;
use kvstore_core::command::{Change, Outcome, TtlSeconds};
use kvstore_core::error::{Cause, Error, Kind, Reason, Result};
use kvstore_core::types::{Key, RequestId, Value};
use tokio::time::Instant;

use super::shard_map::ShardMap;
use super::{Router, rejection_error, wait};
use crate::injected_bugs::{self, Bug};
use crate::state_machine::Fingerprint;

/// Maximum number of keys in each key list of a partial-write error.
const KEYS_NAMED_MAX: usize = 20;

/// Maximum bytes of keys in each key list of a partial-write error. The lists must be short because
/// error metadata is sent in headers.
const KEYS_NAMED_BYTES_MAX: usize = 1024;

/// The keys that were sent to one shard, and the shard's response.
type PartResult = (Keys, Result<Outcome>);

/// Values to store with one request.
#[derive(Debug, Clone)]
pub struct Batch {
    pub entries: Vec<(Key, Value)>,
    pub ttl: Option<TtlSeconds>,
    pub request_id: Option<RequestId>,
}

/// How a batch is stored if its keys are in several shards.
pub enum Atomicity {
    /// Atomically, by two-phase commit.
    Required,
    /// Each shard stores its part independently.
    PerShard,
}

impl Router {
    /// Stores all values atomically. Returns the number of values.
    ///
    /// # Errors
    ///
    /// As [`Self::txn`].
    pub fn put_all(
        &self,
        entries: Vec<(Key, Value)>,
        ttl: Option<TtlSeconds>,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<u32>> + use<>> {
        self.put_batch(Batch { entries, ttl, request_id }, Atomicity::Required, deadline)
    }

    /// Stores values atomically per shard, but not across shards. Returns the number of values.
    ///
    /// # Errors
    ///
    /// As [`Self::put`] if no shard has applied its part. OUTCOME_UNKNOWN if only some shards have
    /// applied theirs, or a shard may have. INVALID_REQUEST_ID if any shard has recorded the id for
    /// a different write, because then no retry can complete the batch.
    pub fn batch_put(
        &self,
        entries: Vec<(Key, Value)>,
        ttl: Option<TtlSeconds>,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<u32>> + use<>> {
        self.put_batch(Batch { entries, ttl, request_id }, Atomicity::PerShard, deadline)
    }

    fn propose_batch(
        &self,
        slices: ShardMap,
        batch: Batch,
        atomicity: &Atomicity,
        deadline: Instant,
    ) -> Result<BoxFuture<'static, Result<u32>>> {
        let is_one_shard = || slices.is_one_shard(batch.entries.iter().map(|(key, _)| key));
        Ok(match atomicity {
            Atomicity::Required if !is_one_shard() => {
                self.transactions().coordinate_batch(batch, deadline).boxed()
            }
            _ => self.store_parts(slices, batch, deadline)?.boxed(),
        })
    }

    /// Stores each shard's part independently. If a switch interrupts the batch after some parts, stores
    /// the rest in the new layout.
    fn store_parts(
        &self,
        slices: ShardMap,
        batch: Batch,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<u32>> + use<>> {
        let may_be_interrupted = self.expects_switch(slices)
            && !slices.is_one_shard(batch.entries.iter().map(|(key, _)| key));
        let kept = may_be_interrupted.then(|| Box::new((self.clone(), batch.clone())));
        let request_id = batch.request_id.clone();
        let proposed = self.propose_parts(slices, batch, deadline)?;

        Ok(async move {
            let mut parts = proposed.await;
            if let Some(kept) = kept {
                let (router, batch) = *kept;
                parts = Box::pin(router.complete_parts(slices, batch, parts, deadline)).await;
            }
            outcome(parts, request_id.as_ref())
        })
    }

    /// Retries the `parts` that a switch has interrupted, and returns the results for the whole batch.
    async fn complete_parts(
        &self,
        slices: ShardMap,
        mut batch: Batch,
        mut parts: Vec<PartResult>,
        deadline: Instant,
    ) -> Vec<PartResult> {
        let is_rejected = |(_, result): &PartResult| {
            result.as_ref().is_err_and(|error| error.kind() == Kind::Unavailable)
        };
        // `put_batch` retries a batch that was not applied at all.
        if !self.is_outdated(slices) || parts.iter().all(is_rejected) || parts.iter().all(is_stored)
        {
            return parts;
        }

        if batch.request_id.is_none() {
            let position = |key: &Key| slices.position(key.as_bytes());
            let rejected: BTreeSet<_> = parts
                .iter()
                .filter(|it| is_rejected(it))
                .map(|(keys, _)| position(&keys.first[0]))
                .collect();
            batch.entries.retain(|(key, _)| rejected.contains(&position(key)));

            if let Ok(retried) = self.propose_parts(self.slices(), batch, deadline) {
                parts.retain(|part| !is_rejected(part));
                parts.extend(retried.await);
            }
            return parts;
        }

        // No retry can complete a batch whose id a shard has rejected.
        if parts.iter().any(|part| part.1.is_ok() && !is_stored(part)) {
            return parts;
        }

        // Resend the whole batch, because a shard's record of the id stands for all of the batch's keys
        // in that shard. The shards skip the keys that their sources have stored.
        let Ok(retried) = self.propose_parts(self.slices(), batch, deadline) else { return parts };
        let retried = retried.await;
        if retried.iter().all(is_stored) {
            return retried;
        }

        for (_, result) in &mut parts {
            if let Err(error) = result {
                let message =
                    "the cluster was resharded, and not all new shards confirmed the keys";
                *error = Error::new(Reason::OutcomeUnknown, message);
            }
        }
        parts
    }

    /// Proposes one command to each shard that has keys of the batch.
    fn propose_parts(
        &self,
        slices: ShardMap,
        batch: Batch,
        deadline: Instant,
    ) -> Result<impl Future<Output = Vec<PartResult>> + use<>> {
        let Batch { entries, ttl, request_id } = batch;
        let is_one_part =
            slices.count == 1 || slices.is_one_shard(entries.iter().map(|(key, _)| key));
        let names_batch = !is_one_part
            && request_id.is_some()
            && self.has_capability(Capability::CompleteRecords);
        let part_of = names_batch.then(|| Fingerprint::of_many(&entries, ttl).bytes());

        let parts = if slices.count == 1 {
            vec![entries]
        } else {
            let mut parts: Vec<Vec<(Key, Value)>> = vec![Vec::new(); slices.count as usize];
            for (key, value) in entries {
                parts[slices.position(key.as_bytes())].push((key, value));
            }
            parts
        };

        // Rejecting one of several parts early would leave the batch's outcome unknown.
        let admission_deadline = is_one_part.then_some(deadline);

        let shards = self.shards_of(slices);
        let parts = shards.iter().zip(parts).filter(|(_, entries)| !entries.is_empty());
        let mut proposed = Vec::new();
        let mut refused = None;
        for (shard, entries) in parts {
            let keys = Keys::of(&entries);
            if let Some(error) = &refused {
                proposed.push((keys, Err(Error::clone(error))));
                continue;
            }

            let change = Change::PutMany { entries, ttl, part_of };
            let command = self.command(change, request_id.clone());
            match shard.route().propose_until(command, admission_deadline) {
                Ok(ticket) => proposed.push((keys, Ok(ticket))),
                Err(error) if proposed.is_empty() => return Err(error),
                Err(error) => {
                    refused = Some(error.clone());
                    proposed.push((keys, Err(error)));
                }
            }
        }

        Ok(async move {
            let answers = proposed.into_iter().map(async |(keys, ticket)| {
                let answer = match ticket {
                    Ok(ticket) => wait(ticket, deadline).await,
                    Err(error) => Err(error),
                };
                (keys, answer)
            });
            join_all(answers).await
        })
    }

    /// Proposes a batch. If a switch rejects the batch, retries it in the new layout.
    pub fn put_batch(
        &self,
        batch: Batch,
        atomicity: Atomicity,
        deadline: Instant,
    ) -> Result<impl Future<Output = Result<u32>> + use<>> {
        self.sample_batch(&batch, &atomicity);
        let fingerprint = || Fingerprint::of_many(&batch.entries, batch.ttl);
        self.claim_id(batch.request_id.as_ref(), fingerprint)?;

        let mut slices = self.slices();
        let may_retire = self.shards_of(slices)[0].route().may_retire();
        let kept = (may_retire || self.is_outdated(slices)).then(|| (self.clone(), batch.clone()));
        let proposed = self.propose_batch(slices, batch, &atomicity, deadline)?;

        Ok(async move {
            let mut stored = proposed.await;
            let Some((router, batch)) = kept else { return stored };

            let is_torn = injected_bugs::is(Bug::TornBatchAtSplit);
            let atomicity = if is_torn { Atomicity::PerShard } else { atomicity };
            while stored.as_ref().is_err_and(|error| router.was_rejected_by_switch(slices, error)) {
                slices = router.slices();
                stored = router.propose_batch(slices, batch.clone(), &atomicity, deadline)?.await;
            }
            stored
        })
    }
}

const fn is_stored((_, result): &PartResult) -> bool {
    matches!(result, Ok(Outcome::PutMany { .. }))
}

/// A summary of a set of a batch's keys for error reporting: their count, and the first few keys.
#[derive(Debug, Default)]
struct Keys {
    count: usize,
    first: Vec<Key>,
}

impl Keys {
    fn of(entries: &[(Key, Value)]) -> Self {
        let first = entries.iter().take(KEYS_NAMED_MAX).map(|(key, _)| key.clone());
        Self { count: entries.len(), first: first.collect() }
    }

    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first.extend(other.first);
    }

    /// Returns the first few keys as a JSON list.
    fn to_json_list(&self) -> String {
        let mut bytes = 0;
        let few = self.first.iter().take(KEYS_NAMED_MAX).map(Key::as_str).take_while(|key| {
            bytes += key.len();
            bytes <= KEYS_NAMED_BYTES_MAX
        });
        serde_json::to_string(&few.collect::<Vec<_>>()).expect("strings serialize to JSON")
    }
}

/// Combines the shards' responses. Returns the number of stored values if every shard applied its
/// part.
///
/// Fails with a shard's own error if it is certain that no part was applied. Otherwise fails with a
/// partial-write error that lists the keys (`partial_write_error`).
fn outcome(answers: Vec<PartResult>, id: Option<&RequestId>) -> Result<u32> {
    let parts = answers.len();
    let mut stored = 0;
    let mut unknown = Keys::default();
    let mut not_applied = Keys::default();
    let mut failure: Option<Error> = None;
    for (keys, answer) in answers {
        let error = match answer {
            Ok(Outcome::PutMany { count }) => {
                stored += count;
                continue;
            }
            Ok(other) => rejection_error(other, id),
            Err(error) => error,
        };
        if error.kind() == Kind::Unknown {
            unknown.add(keys);
        } else {
            not_applied.add(keys);
        }
        if failure.as_ref().is_none_or(|earlier| precedence(earlier) <= precedence(&error)) {
            failure = Some(error);
        }
    }

    match failure {
        None => Ok(stored),
        Some(error) if stored == 0 && unknown.count == 0 => Err(error),
        Some(error) => Err(partial_write_error(parts, stored, &unknown, &not_applied, &error)),
    }
}

/// Ranks the errors of a batch's parts. Permanent errors are reported first.
fn precedence(error: &Error) -> (bool, bool) {
    (error.reason() == Reason::InvalidRequestId, error.is_caused_by(Cause::TenantFull))
}

/// Builds the error for a batch of which some keys were, or may have been, stored. `parts` is the
/// number of shards, each of which stores its keys atomically.
fn partial_write_error(
    parts: usize,
    stored: u32,
    unknown: &Keys,
    not_applied: &Keys,
    error: &Error,
) -> Error {
    let summary = if parts == 1 {
        "the batch was applied either completely or not at all"
    } else if stored > 0 && not_applied.count > 0 {
        "the batch was partially applied, because not all shards stored their keys"
    } else {
        "the batch may be partially applied, because each shard stores its keys independently"
    };
    let message = format!(
        "{summary}: {stored} keys are stored, {} may or may not be stored, {} are not stored: {}",
        unknown.count,
        not_applied.count,
        error.message()
    );

    let mut torn = match error.reason() {
        Reason::InvalidRequestId => Error::new(Reason::InvalidRequestId, message),
        // The metadata `tenant` ends a client's retries, which could only resolve unknown parts.
        _ if error.is_caused_by(Cause::TenantFull) && unknown.count == 0 => {
            error.after_partial_write(message)
        }
        _ => Error::new(Reason::OutcomeUnknown, message),
    };
    if unknown.count > 0 {
        torn = torn.with("unknown", unknown.count).with("unknown_keys", unknown.to_json_list());
    }
    if not_applied.count > 0 {
        torn = torn
            .with("not_applied", not_applied.count)
            .with("not_applied_keys", not_applied.to_json_list());
    }
    torn
}

#[cfg(test)]
mod tests {
    use kvstore_core::command::{QuotaLimit, QuotaViolation};

    use super::*;
    use crate::state_machine::quotas::quota_error;

    #[test]
    fn partial_write_names_a_full_tenant_once_no_part_is_unknown() {
        let [quota, tenant] = ["*/", "a/"].map(str::to_owned);
        let full = QuotaViolation {
            quota,
            tenant,
            limit: QuotaLimit::Keys,
            max: 1,
            used: 1,
            history_bytes: 0,
        };

        for (other, is_final) in [(Reason::NoLeader, true), (Reason::OutcomeUnknown, false)] {
            let answers = [
                Ok(Outcome::put_many(2)),
                Err(quota_error(&full)),
                Err(Error::new(other, "failed")),
            ];
            let answers = answers.map(|it| (Keys { count: 2, first: Vec::new() }, it));
            let error = outcome(answers.into(), None).expect_err("a part failed");

            assert_eq!(error.reason(), Reason::OutcomeUnknown);
            assert_eq!(error.metadata().contains(&("tenant", "a/".to_owned())), is_final);
            assert_eq!(error.tenant_usage(), is_final.then_some((1, 0)));
            assert_eq!(error.retry_after().is_some(), is_final);
            assert_eq!(error.is_caused_by(Cause::TenantFull), is_final);
        }
    }

    #[test]
    fn error_claims_a_partial_write_only_if_there_was_one() {
        let stored = || Ok(Outcome::PutMany { count: 2 });
        let timed_out = || Err(Error::new(Reason::OutcomeUnknown, "the deadline passed"));
        let rejected = || Err(Error::new(Reason::NoLeader, "no leader"));

        for (answers, expected) in [
            (vec![timed_out()], "completely or not at all"),
            (vec![stored(), timed_out()], "may be partially applied"),
            (vec![rejected(), timed_out()], "may be partially applied"),
            (vec![stored(), rejected()], "was partially applied"),
        ] {
            let answers = answers.into_iter().map(|it| (Keys { count: 2, first: Vec::new() }, it));
            let error = outcome(answers.collect(), None).expect_err("a part failed");
            assert_eq!(error.reason(), Reason::OutcomeUnknown);
            assert!(error.message().contains(expected), "{error}");
        }
    }
}
