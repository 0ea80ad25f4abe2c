//! Opens what is readable of a stopped node's engines and log, for `kvstore engine dump`.
//!
//! This is [`catch_up`](super::catch_up), except that corruption in one shard does not affect the
//! others, and that an unreadable block does not stop the replay. The log has the newest writes, and
//! most of them do not depend on the old value of their key.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::lsm::{ClosedEngine, Inspection};
use kvstore_storage::engine::{self, Direction, EntryRef, KeyRange, Reader, Scan};
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::Timestamp;

use super::closed::{LocalReplicas, batch_of, classify, missing_entries};
use super::{CatchUpReport, engine_name, is_engine_of};
use crate::raft::log::ClosedLog;
use crate::raft::types::{Entry, GroupId};
use crate::state_machine::ShardHeader;

/// The readable state of a stopped node.
#[derive(Default)]
pub struct SalvagedNode {
    /// The engines with an intact manifest, including the writes that the log could supply.
    pub engines: Vec<ClosedEngine>,
    pub report: CatchUpReport,
    /// The engines whose manifest is corrupt, by name.
    pub unopened: BTreeMap<String, engine::Error>,
    /// The corruption in the log, and whether the records before it were replayed.
    pub log_corruption: Option<(engine::Error, bool)>,
    /// The engines whose replay has ended early or has not started, each with the cause.
    pub unreplayed: BTreeMap<String, Error>,
    /// The number of entries per engine that were replayed as if unreadable keys did not exist.
    pub approximated: BTreeMap<String, u64>,
}

impl SalvagedNode {
    /// Opens the engines of `inspection`, and replays the Raft log in the directory `log`. `held`
    /// lists the node's replicas, if they are known.
    pub fn open(
        fs: &Arc<dyn FileSystem>,
        inspection: &Inspection,
        log: Option<PathBuf>,
        held: Option<&LocalReplicas>,
    ) -> Result<Self> {
        let (engines, unopened) = inspection.engines_left()?;
        let mut node = Self { engines, unopened, ..Self::default() };

        let log = match log.map(|log| ClosedLog::open_prefix(Arc::clone(fs), log)).transpose() {
            Err(error @ engine::Error::Corruption { .. }) => {
                node.log_corruption = Some((error, false));
                None
            }
            opened => opened?,
        };
        let corruption = log.as_ref().and_then(ClosedLog::corruption);
        if let Some(error) = corruption {
            node.log_corruption = Some((error.clone(), true));
        }

        // Only a complete log says which of a group's engines is current.
        let complete = log.as_ref().filter(|_| corruption.is_none());
        node.report = classify(complete, held, &node.engines);
        if let Some(log) = &log {
            node.replay(log, held)?;
        }
        Ok(node)
    }

    fn replay(&mut self, log: &ClosedLog, held: Option<&LocalReplicas>) -> Result<()> {
        let mut wanted = BTreeMap::new();
        let mut positions = BTreeMap::new();
        for (&id, group) in log.groups() {
            let is_unopened = self.unopened.keys().any(|name| is_engine_of(id, name));
            if is_unopened || held.is_some_and(|held| !held.contains_key(&id)) {
                continue;
            }

            let name = engine_name(id, group.generation);
            let Some(position) = self.engines.iter().position(|it| it.name() == name) else {
                if group.generation > 0 || !group.entries().is_empty() {
                    let error = Error::new(Reason::Corruption, "the engine is missing");
                    self.unreplayed.insert(name, error);
                }
                continue;
            };

            let replica = held.and_then(|held| held.get(&id).copied());
            match missing_entries(id, replica, group, &self.engines[position]) {
                Ok(lacks) => {
                    self.report.note_uncertain(name, group, &lacks);
                    wanted.insert(id, lacks);
                    positions.insert(id, position);
                }
                Err(error) => _ = self.unreplayed.insert(name, error),
            }
        }

        log.read(&wanted, |id, entries| {
            let Some(&position) = positions.get(&id) else { return Ok(()) };
            if let Err(error) = entries.iter().try_for_each(|it| self.apply(id, position, it)) {
                self.unreplayed.insert(self.engines[position].name().to_owned(), error);
                positions.remove(&id);
            }
            Ok(())
        })
    }

    fn apply(&mut self, id: GroupId, position: usize, entry: &Entry) -> Result<()> {
        let engine = &mut self.engines[position];
        let batch = batch_of(id, engine, entry).or_else(|_| {
            // Without the header, the versions and the shard's rules would be wrong too.
            ShardHeader::read(engine)?;
            let batch = batch_of(id, &ReadableRows(engine), entry)?;
            *self.approximated.entry(engine.name().to_owned()).or_default() += 1;
            Ok::<_, Error>(batch)
        })?;

        engine.write(&batch);
        Ok(())
    }
}

/// A view of an engine in which unreadable keys do not exist, and a scan ends at the first of them.
struct ReadableRows<'a>(&'a ClosedEngine);

/// A scan of [`ReadableRows`]. It is `None` if it has failed at its start.
struct ReadableScan<'a>(Option<Box<dyn Scan + 'a>>);

impl Reader for ReadableRows<'_> {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> engine::Result<bool> {
        Ok(self.0.get_with(key, visit).unwrap_or(false))
    }

    fn get_many(
        &self,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, EntryRef<'_>),
    ) -> engine::Result<()> {
        for (position, key) in keys.iter().enumerate() {
            self.get_with(key, &mut |entry| visit(position, entry))?;
        }
        Ok(())
    }

    fn scan<'a>(
        &'a self,
        range: KeyRange<'_>,
        direction: Direction,
    ) -> engine::Result<Box<dyn Scan + 'a>> {
        Ok(Box::new(ReadableScan(self.0.scan(range, direction).ok())))
    }

    fn clock(&self) -> Timestamp {
        self.0.clock()
    }
}

impl Scan for ReadableScan<'_> {
    fn next(&mut self) -> engine::Result<Option<EntryRef<'_>>> {
        Ok(self.0.as_mut().and_then(|scan| scan.next().ok()?))
    }
}
