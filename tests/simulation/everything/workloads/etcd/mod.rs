//! The workloads of etcd mode. They share their keys, and are checked against the history of
//! revisions, as in etcd's robustness tests.
//!
//! | file | purpose |
//! |---|---|
//! | `writes`, `reads`, `watches`, `leases`, `locks`, `key_history` | the clients |
//! | `requests` | sends requests through the etcd API |
//! | `history` | every revision, copied from the change logs |
//! | `journal`, `model` | compares the responses with a model, and attributes each revision |
//! | `restore` | restores a backup into a new cluster |

mod history;
mod journal;
mod key_history;
mod leases;
mod locks;
mod migration;
mod model;
mod reads;
mod requests;
mod restore;
mod watches;
mod writes;

use std::cell::RefCell;
use std::rc::Rc;

use self::history::History;
use self::journal::Journal;
use super::super::Check;
use super::super::client::Client;
use super::super::run::eventually;
use super::super::world::World;
use super::{Profile, Step, Workload};

/// Historical reads, watches and compactions go back by up to this many revisions.
const PAST_REVISIONS: i64 = 30;

/// Returns the workloads, in the order of their final checks.
pub(in crate::everything) fn all() -> Vec<Box<dyn Workload>> {
    let shared = Rc::new(Shared { history: History::new(), journal: RefCell::default() });
    vec![
        Box::new(Auditor(Rc::clone(&shared))),
        Box::new(writes::Writes(Rc::clone(&shared))),
        Box::new(leases::Leases(Rc::clone(&shared))),
        Box::new(locks::Locks::new(Rc::clone(&shared))),
        Box::new(reads::Reads::new(Rc::clone(&shared))),
        Box::new(key_history::KeyHistories::new(Rc::clone(&shared))),
        Box::new(watches::Watches::new(Rc::clone(&shared))),
        Box::new(restore::Restore::new(shared)),
    ]
}

/// The state that the workloads share.
struct Shared {
    history: History,
    journal: RefCell<Journal>,
}

impl Shared {
    /// Returns a recent revision that a client has seen. It may be compacted.
    fn past_revision(&self, world: &World) -> i64 {
        (self.history.seen.get() - world.random(0..PAST_REVISIONS)).max(1)
    }

    /// Checks that `revision` is compacted, after a node has rejected it for that reason.
    fn check_compacted(&self, client: &Client<'_>, revision: i64) -> Check {
        self.history.follow(client);

        let compacted = self.history.compacted.get();
        if revision >= compacted {
            return Err(format!(
                "revision {revision} was rejected, but the history starts at {compacted}"
            ));
        }
        Ok(())
    }
}

/// Copies the history every few milliseconds, and checks the journal at the end.
struct Auditor(Rc<Shared>);

impl Workload for Auditor {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 0, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        self.0.history.follow(client);
        Box::pin(async { Ok(()) })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let history = &self.0.history;
            eventually(|| {
                history.follow(client);
                history.check_complete()?;

                let states = history.states.borrow();
                let leased = states.last().and_then(|it| it.values().find(|it| it.lease != 0));
                leased.map_or(Ok(()), |record| Err(format!("{record:?} outlives its lease")))
            })
            .await?;

            for _ in 0..self.0.journal.borrow().check(history)? {
                client.world.count("etcd: expiry");
            }
            Ok(())
        })
    }
}
