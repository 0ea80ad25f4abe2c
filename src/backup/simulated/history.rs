//! Checks the history of keys in a simulated backup or restore point.

use std::collections::BTreeMap;

use kvstore_core::cluster::HistoryPolicy;
use kvstore_db::state_machine::key_history::rows::{Timeline, VersionRow};

use super::SimBackup;
use crate::parts::PartRows;

impl SimBackup {
    /// Returns the versions of each key, oldest first. Fails unless they are exactly those that the
    /// timelines list, and end with the restored documents.
    pub fn history(&self) -> Result<BTreeMap<String, Vec<VersionRow>>, String> {
        let records = self.parts.iter().flat_map(|part| match &part.rows {
            PartRows::History(records) => &records[..],
            _ => &[],
        });
        let mut rows = BTreeMap::new();
        for it in records {
            if rows.insert((it.key.as_str(), it.version), &it.record).is_some() {
                return Err(format!("record {} of {} is restored twice", it.version, it.key));
            }
        }

        let mut history = BTreeMap::<_, Vec<_>>::new();
        let mut live_versions = BTreeMap::new();
        while let Some(((key, version), row)) = rows.pop_first() {
            let timeline = Timeline::decode(row).filter(|_| version == 0);
            let timeline =
                timeline.ok_or_else(|| format!("version {version} of {key} is an orphan"))?;
            live_versions.extend(timeline.live_version().map(|it| (key.as_bytes(), it)));

            for entry in timeline.entries {
                let row = rows.remove(&(key, entry.version.0)).and_then(VersionRow::decode);
                let row = row.ok_or_else(|| format!("{key} lacks the row of {entry:?}"))?;
                history.entry(key.to_owned()).or_default().push(row);
            }
        }

        for (row, _) in self.documents() {
            let key = row.key.as_bytes();
            if self.history.covering(key).is_some_and(HistoryPolicy::is_ready)
                && live_versions.get(key) != Some(&row.version)
            {
                return Err(format!("the history does not end with {row:?}"));
            }
        }
        Ok(history)
    }
}
