//! A watch that the server runs for a client that waits for a lock or observes an election.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvstore_core::access::Caller;
use kvstore_core::command::LeaseUser;
use kvstore_core::command::etcd::{EtcdTxn, KeySpan, Revision, TxnResult};
use kvstore_db::router::{
    EtcdFailure, EventBatch, Freshness, RevisionBounds, Router, WatchOptions, WatchSet,
    WatchSetUpdate, is_transient,
};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::watch_bytes;
use crate::call::Call;
use crate::etcd::EtcdService;
use crate::etcd::convert::readable;
use crate::etcd::errors::to_status;
use crate::etcd::txn_memory::result_bytes;
use crate::kv::watch::{PERMISSION_RECHECK_INTERVAL, WatchPermit};
use crate::memory::CallMemory;

/// The pause before a failed read is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Reads and watches the keys of one range for as long as a call lasts. Every wait fails if the
/// call is interrupted, or if the caller may no longer read the range.
pub(in crate::etcd) struct RangeObserver {
    service: EtcdService,
    caller: Caller,
    memory: CallMemory,
    range: KeySpan,
    router: Router,
    interruption: BoxFuture<'static, Status>,
    watch: Option<WatchSet>,
    _permit: WatchPermit,
}

impl RangeObserver {
    /// Authorizes `range`, and counts the call as a watcher.
    pub(in crate::etcd) fn new(
        service: &EtcdService,
        call: &Call,
        range: KeySpan,
        interruption: impl Future<Output = Status> + Send + 'static,
    ) -> Result<Self, Status> {
        let router = service.authorize(&call.caller, readable(&call.caller, &range))?;
        Ok(Self {
            service: service.clone(),
            caller: call.caller.clone(),
            memory: call.memory.clone(),
            router: router.charging(call.memory.account()),
            interruption: interruption.boxed(),
            watch: None,
            _permit: service
                .api
                .watch_permit(&call.memory, watch_bytes(&range))
                .map_err(to_status)?,
            range,
        })
    }

    /// Runs a transaction that only reads keys of the range. It is retried during an outage, because
    /// a client that has waited for long would otherwise lose its place in the queue. It is also
    /// retried if its result does not fit, because thousands of streams may read one large value.
    pub(in crate::etcd) async fn read(
        &mut self,
        txn: &EtcdTxn,
    ) -> Result<(Revision, TxnResult), Status> {
        debug_assert!(txn.is_read_only(), "only reads can be retried");
        let mut bytes = 0;
        loop {
            self.authorize()?;
            if !self.memory.fits_response(bytes) {
                // A stalled stream is not polled, so it must not wait in the account's queue.
                match timeout(RETRY_PAUSE, &mut self.interruption).await {
                    Ok(status) => return Err(status),
                    Err(_) => continue,
                }
            }

            let deadline = self.service.deadline();
            let read = self.router.etcd_txn(
                txn.clone(),
                LeaseUser::Any,
                Freshness::Linearizable,
                deadline,
            );

            tokio::select! {
                biased;
                status = &mut self.interruption => return Err(status),
                result = read => match result {
                    Err(EtcdFailure::Store(error)) if is_transient(&error) => sleep(RETRY_PAUSE).await,
                    Ok((_, result)) if !self.memory.fits_response(result_bytes(&result)) => {
                        bytes = result_bytes(&result);
                    }
                    result => return result.map_err(to_status),
                },
            }
        }
    }

    /// Starts to watch `span`, which lies in the range, after `revision`. Ends the previous watch.
    pub(in crate::etcd) fn watch(&mut self, span: KeySpan, revision: Revision) {
        let set = self.watch.get_or_insert_with(|| WatchSet::new(&self.router, revision));
        set.remove(0);
        set.add(
            0,
            WatchOptions::new(span, None),
            RevisionBounds { compacted: None, current: revision },
        );
    }

    /// Waits for the next events. Returns `None` if there is no watch or if events were lost, in
    /// which case the caller must read the keys again.
    pub(in crate::etcd) async fn next_events(&mut self) -> Result<Option<EventBatch>, Status> {
        loop {
            let Some(set) = &mut self.watch else { return Ok(None) };
            let update = tokio::select! {
                biased;
                status = &mut self.interruption => return Err(status),
                update = set.next() => Some(update.map_err(to_status)?),
                () = sleep(PERMISSION_RECHECK_INTERVAL), if self.caller.name().is_some() => None,
            };

            self.authorize()?;
            match update {
                Some(WatchSetUpdate::Events { events, .. }) => return Ok(Some(events)),
                Some(WatchSetUpdate::Compacted { .. }) => self.watch = None,
                Some(WatchSetUpdate::Progress { .. }) | None => {}
            }
        }
    }

    fn authorize(&mut self) -> Result<(), Status> {
        self.service.api.renew(&mut self.caller).map_err(to_status)?;
        self.service.authorize(&self.caller, readable(&self.caller, &self.range)).map(drop)
    }
}
