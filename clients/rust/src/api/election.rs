//! Leader elections. An election is a lock whose value identifies the leader.

use serde::Serialize;

use super::keys::Get;
use super::lock::AcquireLock;
use super::{ChangeKind, Client, Entry, Result, ResultStream};

impl Client {
    /// Returns the election that uses the key `name`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// let election = client.election("elections/scheduler");
    /// let leadership = election.campaign("host-1").await?;
    /// assert_eq!(election.leader().json().await?, Some("host-1".to_owned()));
    /// leadership.resign().await?;
    /// # Ok(()) });
    /// ```
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election { client: self.clone(), name: name.into() }
    }
}

/// A leader election.
#[derive(Debug, Clone)]
pub struct Election {
    client: Client,
    name: String,
}

impl Election {
    /// Waits to become the leader, and publishes `value` as the leader's identity.
    pub fn campaign(&self, value: &(impl Serialize + ?Sized)) -> AcquireLock {
        self.client.lock(&self.name).value(value)
    }

    /// Reads the leader's value. The entry's version is the fencing token.
    pub fn leader(&self) -> Get {
        self.client.get(&self.name)
    }

    /// Yields the current leader, or `None` if there is no leader, and then each change. It never
    /// yields the same state twice in a row.
    pub async fn observe(&self) -> Result<ResultStream<Option<Entry>>> {
        let changes = self.client.watch().key(&self.name).state().progress().await?;
        Ok(ResultStream::unfold(
            (changes, None),
            |(mut changes, last): (_, Option<Option<Entry>>)| async move {
                let version = |leader: &Option<Entry>| leader.as_ref().map(Entry::version);
                let mut leader = last.clone().flatten();
                while let Some(change) = changes.try_next().await? {
                    let is_complete = change.token().is_some();
                    match change.kind {
                        ChangeKind::Put(entry) => leader = Some(entry),
                        ChangeKind::Progress => {}
                        _ => leader = None,
                    }
                    if is_complete && last.as_ref().map(version) != Some(version(&leader)) {
                        return Ok(Some((leader.clone(), (changes, Some(leader)))));
                    }
                }
                Ok(None)
            },
        ))
    }
}
