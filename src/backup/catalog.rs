//! A cached, paged listing of the backups in a node's target.
//!
//! Consoles poll the listing, and object stores charge for each request. The catalog therefore
//! orders backups without reading their manifests, and reads a manifest only when a page first
//! includes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::stream::{self, StreamExt as _};
use jiff::civil::DateTime;
use jiff::tz::Offset;
use kvstore_core::error::Result;
use kvstore_net::proto::admin::StoredBackup;
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::job::seconds;
use super::manifest::{BackupManifest, path_of};
use super::node_target::{TargetSettings, on_thread, unusable};
use super::target::{BackupTarget, Depth, NAME_FORMAT, Retries, StoredFile};

/// How long a listing, or the failure to list, is reused.
const MAX_AGE: Duration = Duration::from_secs(10);

/// Timeout for one page. The manifests read so far stay cached, so a retry makes progress.
const PAGE_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum concurrent manifest reads.
const READS_MAX: usize = 8;

/// The lock also ensures that a hung file system blocks only one thread.
pub(super) type SharedCatalog = Arc<Mutex<Catalog>>;

#[derive(Default)]
pub(super) struct Catalog {
    /// The time, [`PageQuery::jobs_ended`] and result of the last listing.
    listed: Option<(Instant, u64, Result<()>)>,
    /// The backups by [`sort_key`].
    entries: BTreeMap<String, Entry>,
}

struct Entry {
    name: String,
    file: StoredFile,
    summary: Option<StoredBackup>,
}

pub(super) struct PageQuery {
    pub(super) settings: TargetSettings,
    pub(super) cluster: Uuid,
    /// The number of backup jobs that have ended. A higher number invalidates the listing.
    pub(super) jobs_ended: u64,
    pub(super) limit: usize,
    /// The sort key of the previous page's last backup, or empty.
    pub(super) token: String,
}

pub(super) struct CatalogPage {
    pub(super) backups: Vec<StoredBackup>,
    pub(super) next_token: String,
    pub(super) total: u64,
}

/// Returns a page of backups, newest first.
pub(super) async fn read_page(catalog: SharedCatalog, query: PageQuery) -> Result<CatalogPage> {
    let read = async {
        let mut catalog = catalog.lock_owned().await;
        on_thread("backup-list", move || async move { catalog.page(&query).await }).await
    };
    timeout(PAGE_TIMEOUT, read).await.unwrap_or_else(|_| {
        Err(unusable(format!("kvstore.backup.url was not listed within {PAGE_TIMEOUT:?}")))
    })
}

impl Catalog {
    async fn page(&mut self, query: &PageQuery) -> Result<CatalogPage> {
        // Open the target only if needed, because opening it sends a request.
        let opened = OnceCell::new();
        let target = || opened.get_or_try_init(|| query.settings.open(Retries::Brief));
        match &self.listed {
            Some((at, jobs, result)) if at.elapsed() < MAX_AGE && *jobs >= query.jobs_ended => {
                result.clone()?;
            }
            _ => {
                let result = async { self.refresh(target().await?).await }.await;
                self.listed = Some((Instant::now(), query.jobs_ended, result.clone()));
                result?;
            }
        }

        let total = self.entries.len() as u64;
        let newest_first = self.entries.iter_mut().rev();
        let mut rest =
            newest_first.skip_while(|(key, _)| !query.token.is_empty() && **key >= query.token);
        let mut page: Vec<_> = rest.by_ref().take(query.limit).collect();
        let next_token = rest.next().and(page.last()).map_or_default(|(key, _)| (*key).clone());

        if page.iter().any(|(_, entry)| entry.summary.is_none()) {
            let target = target().await?;
            let unread = page.iter_mut().filter(|(_, entry)| entry.summary.is_none());
            stream::iter(unread)
                .for_each_concurrent(READS_MAX, |(_, entry)| entry.read(target, query.cluster))
                .await;
        }

        let backups = page.iter().filter_map(|(_, entry)| entry.summary.clone()).collect();
        Ok(CatalogPage { backups, next_token, total })
    }

    /// Lists the manifests, and keeps the summaries of those that are readable and unchanged.
    async fn refresh(&mut self, target: &BackupTarget) -> Result<()> {
        let files = target.list_to("backups", Depth::Shallow).await?;
        let mut previous = std::mem::take(&mut self.entries);
        let entry = |(path, file): (String, StoredFile)| {
            let name = path.strip_prefix("backups/")?.strip_suffix(".json")?.to_owned();
            let key = sort_key(&name, file);
            let unchanged = previous.remove(&key).filter(|entry| entry.file == file);
            let summary =
                unchanged.and_then(|entry| entry.summary).filter(|it| it.error.is_empty());
            Some((key, Entry { name, file, summary }))
        };
        self.entries = files.into_iter().filter_map(entry).collect();
        Ok(())
    }
}

impl Entry {
    /// Reads the manifest. Leaves the summary empty if the backup was pruned after the listing.
    async fn read(&mut self, target: &BackupTarget, cluster: Uuid) {
        let Some(bytes) = target.read(&path_of(&self.name)).await.transpose() else { return };
        let bytes = bytes.map_err(|error| error.message().to_owned());
        let name = self.name.clone();
        self.summary = Some(match bytes.and_then(|bytes| BackupManifest::decode(&bytes)) {
            Ok(manifest) => StoredBackup {
                name,
                started_seconds: seconds(manifest.made_ms),
                keys: manifest.keys(),
                bytes: manifest.bytes(),
                scheduled: manifest.scheduled,
                consistent: manifest.consistent,
                other_cluster: manifest.cluster != cluster,
                error: String::new(),
            },
            Err(error) => {
                let started_seconds = modified(self.file).as_secs_f64();
                StoredBackup { name, started_seconds, error, ..StoredBackup::default() }
            }
        });
    }
}

/// Returns a unique string that orders backups by time. Prefers the time in a generated name,
/// because copying a target changes its modification times.
fn sort_key(name: &str, file: StoredFile) -> String {
    let named = name.split_inclusive('Z').next().and_then(|time| {
        let time = Offset::UTC.to_timestamp(DateTime::strptime(NAME_FORMAT, time).ok()?).ok()?;
        u64::try_from(time.as_second()).ok()
    });
    let modified = modified(file);
    format!("{:012}-{:015}-{name}", named.unwrap_or(modified.as_secs()), modified.as_millis())
}

fn modified(file: StoredFile) -> Duration {
    file.changed.duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pages_are_ordered_cached_and_survive_a_prune() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let url = Some(directory.path().display().to_string());
        let settings = TargetSettings { url, key_file: None, requires_key: false, reserve: None };
        let target = settings.open(Retries::Full).await.expect("it opens");
        let cluster = Uuid::from_u128(1);
        let manifest = BackupManifest::new((cluster, "lsm".to_owned()), 5, true, None, Vec::new());
        // Write the newest first, so that modification times give the wrong order.
        let names = ["2020-01-03T00-00-00Z", "2020-01-02T00-00-00Z-2", "2020-01-01T00-00-00Z"];
        target.write(&path_of("broken"), b"{").await.expect("written");
        target.write("backups/other/nested.json", b"").await.expect("written");
        for name in names {
            target.write(&path_of(name), &manifest.encode()).await.expect("written");
        }
        let mut catalog = Catalog::default();
        let mut page = async |jobs_ended, token: &str| {
            let (settings, token) = (settings.clone(), token.to_owned());
            let query = PageQuery { settings, cluster, jobs_ended, limit: 2, token };
            Box::pin(catalog.page(&query)).await.expect("a page")
        };
        let first = page(0, "").await;
        assert!(first.backups.iter().map(|it| &it.name).eq(["broken", names[0]]));
        assert!(!first.backups[0].error.is_empty() && first.backups[1].error.is_empty());
        assert_eq!(first.total, 4);
        target.remove([&path_of(names[0])]).await.expect("removed");
        assert_eq!(page(0, "").await.backups, first.backups);
        let second = page(1, &first.next_token).await;
        assert!(second.backups.iter().map(|it| &it.name).eq([names[1], names[2]]));
        assert_eq!((second.total, second.next_token.as_str()), (3, ""));
    }

    #[tokio::test]
    async fn bucket_listing_has_only_manifests() {
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("it is empty");
        for path in ["backups/a.json", "backups/a/0/b.json", "backups/notes.txt"] {
            target.write(path, b"").await.expect("written");
        }
        let mut catalog = Catalog::default();
        catalog.refresh(&target).await.expect("listed");
        assert!(catalog.entries.values().map(|it| &it.name).eq(["a"]));
    }
}
