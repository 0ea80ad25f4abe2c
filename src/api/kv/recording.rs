//! Records each call in the metrics, the slow request log and the activity samples.

use std::future::Future;

use futures::future::BoxFuture;
use kvstore_core::access::Caller;
use kvstore_core::error::{Cause, Error, Kind, Result};
use kvstore_core::operations::{OperationClass, Rpc};
use kvstore_core::telemetry::slow::FinishedCall;
use kvstore_core::telemetry::{Outcome, Stages, Subject, stages};

use super::query;
use crate::Api;
use crate::subject::CallSubject;

/// A call in progress, for metrics and the slow request log.
pub(crate) struct RunningCall {
    pub(super) op: Rpc,
    subject: CallSubject,
    at: std::time::Instant,
}

impl RunningCall {
    /// Starts timing a call. `subject` identifies its keys.
    #[inline]
    pub(crate) fn now(op: Rpc, subject: CallSubject) -> Self {
        Self { op, subject, at: std::time::Instant::now() }
    }

    /// Adds the usage to the error of a full tenant, if the client may read all of the
    /// tenant's keys. A tenant such as `tenants/` includes the data of other users.
    #[cold]
    pub(super) fn disclose_usage(&self, error: Error) -> Error {
        let Some((used, history_bytes)) = error.tenant_usage() else { return error };
        let tenant = error.metadata().iter().find(|(name, _)| *name == "tenant");
        let Some((_, tenant)) = tenant else { return error };

        // A long name is truncated, possibly within a character. The rest is a wider prefix.
        let prefix = tenant.trim_end_matches(char::REPLACEMENT_CHARACTER).as_bytes();
        let rights = self.subject.user.rights();
        if !query::covers_prefix(rights, prefix) {
            return error;
        }
        if history_bytes == 0 {
            return error.with("used", used);
        }

        let message = format!(
            "{}; it uses {used} bytes, of which {history_bytes} are history",
            error.message()
        );
        error.reworded(message).with("used", used).with("history", history_bytes)
    }
}

impl Api {
    /// Runs `work` and records its outcome and latency. `subject` identifies its keys.
    pub(crate) fn observed<'a, T: Send + 'a>(
        &'a self,
        op: Rpc,
        subject: CallSubject,
        work: impl Future<Output = Result<T>> + Send + 'a,
    ) -> impl Future<Output = Result<T>> + 'a {
        // Boxed, because each enclosing future would otherwise hold another copy of the state of
        // `work`.
        let work: BoxFuture<'a, Result<T>> = match self.check_serving() {
            Ok(()) => Box::pin(work),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        };
        self.observed_since(RunningCall::now(op, subject), work)
    }

    /// Like [`Self::observed`], for a write that is already queued. Does not check that the node is
    /// still serving, because a queued write may be applied during shutdown and so must not be
    /// reported as rejected.
    pub(crate) async fn observed_since<T>(
        &self,
        started: RunningCall,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (result, stages) = stages::timed(std::pin::pin!(work)).await;
        self.record(&started, stages, result.as_ref().err());
        result.map_err(|error| started.disclose_usage(error))
    }

    /// Records a completed call. `stages` is the latency breakdown of its write, if any.
    pub(crate) fn record(
        &self,
        started: &RunningCall,
        stages: Option<Stages>,
        error: Option<&Error>,
    ) {
        let RunningCall { op, subject, at } = started;
        let user = subject.user.get();
        self.record_of(*op, *at, stages, error, user, || subject.keys);

        if let Some(sample) = self.0.activity.sample(subject.written_bytes) {
            let is_write = match op.class() {
                OperationClass::Write => *op != Rpc::Txn || subject.written_bytes > 0,
                OperationClass::Read | OperationClass::Waiting => false,
                OperationClass::Monitoring | OperationClass::Unmetered => return,
            };
            self.0.activity.record(sample, is_write, &subject.keys, user);
        }
    }

    /// Like [`Self::record`], for a get. Copies the key only if the get is slow or sampled.
    #[inline]
    pub(super) fn record_get(
        &self,
        key: &str,
        caller: &Caller,
        started: std::time::Instant,
        error: Option<&Error>,
    ) {
        let user = caller.user_name();
        self.record_of(Rpc::Get, started, None, error, user, || Subject::of(key));

        if let Some(sample) = self.0.activity.sample(0) {
            self.0.activity.record(sample, false, &Subject::of(key), user);
        }
    }

    /// Updates the metrics and the slow request log, which calls `subject` only for a slow call.
    #[inline]
    fn record_of(
        &self,
        op: Rpc,
        started: std::time::Instant,
        stages: Option<Stages>,
        error: Option<&Error>,
        user: Option<&str>,
        subject: impl FnOnce() -> Subject,
    ) {
        let outcome = match error.map(Error::kind) {
            // A missing key or a version mismatch is a normal result, not a service failure.
            None | Some(Kind::NotFound | Kind::Mismatch) => Outcome::Ok,
            Some(Kind::Invalid) => Outcome::Invalid,
            // A full tenant is the client's problem, and must not raise the error rate.
            _ if error.is_some_and(|it| it.is_caused_by(Cause::TenantFull)) => Outcome::Invalid,
            Some(_) => Outcome::Error,
        };

        let took = started.elapsed();
        self.0.metrics.operation(op).record(outcome, took);
        if let Some(error) = error.filter(|_| outcome != Outcome::Ok) {
            self.0.metrics.rejected(error.reason().as_str());
        }

        // A long poll blocks by design, so it does not count as slow.
        if !matches!(op, Rpc::Poll | Rpc::ClaimJobs | Rpc::ReadFeed) {
            let reason = error.map(|error| error.reason().as_str());
            self.0.slow.note_by(user, &FinishedCall { op, started, took, stages, reason }, subject);
        }
    }
}
