//! Acquires the lock for `kvstore lock`, and explains a wait on standard error.

use std::future::pending;
use std::sync::Once;

use kvstore_net::proto::v1::{GetRequest, Item};
use kvstore_net::{self as net, Client};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::print_message;
use tokio::time::sleep;

use super::Lock;
use super::signals::{Signals, interrupted};

/// Exit code if `--wait` runs out.
const NOT_ACQUIRED: u8 = 124;

impl Lock {
    /// Waits for the lock until `--wait` runs out or a signal arrives.
    pub(super) async fn acquire(
        &self,
        client: &Client,
        ttl: u32,
        signals: &mut Signals,
    ) -> Result<net::Lock> {
        let name = &self.name;
        let timer = self.wait.map(sleep);
        let mut interruption = None;
        let give_up = async {
            let timer = async {
                match timer {
                    Some(timer) => timer.await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = timer => {}
                received = signals.next() => interruption = Some(received),
            }
        };

        let announcement = Once::new();
        let warning = Once::new();
        let check_expiry = |lease: Option<u64>, ttl: Option<u32>| {
            if lease.is_none() && ttl.is_none() {
                warning.call_once(|| {
                    print_message(&format!(
                        "warning: the key {name:?} has no lease, so it will not expire; delete it or use another name"
                    ));
                });
            }
        };
        let on_wait = |holder: &Item| {
            announcement.call_once(|| {
                let lease = holder.lease.map_or_default(|id| format!(", held by lease {id}"));
                print_message(&format!("waiting for the lock {name:?}{lease}"));
            });
            check_expiry(holder.lease, holder.ttl);
        };

        let acquired =
            Box::pin(client.lock_observed(name, &self.value, ttl, give_up, &on_wait)).await;
        if let Some(received) = interruption {
            return Err(interrupted(received));
        }
        if let Some(lock) = acquired? {
            return Ok(lock);
        }

        // With `--wait 0` the key was not watched, and a permanent key would skip every run.
        let request = GetRequest { key: name.clone(), ..GetRequest::default() };
        if !announcement.is_completed()
            && let Ok(Some(holder)) = client.get(request).await
        {
            check_expiry(holder.lease, holder.ttl);
        }

        let message = format!("the lock {name:?} is held, and --wait has run out");
        Err(Error::Failed(message).with_code(NOT_ACQUIRED))
    }
}
