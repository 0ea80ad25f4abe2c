//! Stores [`InheritedSecurity`] in the data directory, as the sealed and mirrored file
//! `security.state`. It has no secrets, and is not encrypted, because it is read before the keys.

use std::io;
use std::path::PathBuf;

use kvstore_config::{Config, Engine};
use kvstore_net::tls::InheritedSecurity;
use kvstore_storage::util::fs::{RealFileSystem, inspect_sealed, write_sealed};

const FILE: &str = "security.state";

/// The mirror that [`write_sealed`] maintains.
const MIRROR: &str = "security.state.copy";

/// Room for several generations of the largest `ca.crl`.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The file, and what it is known to contain.
pub(super) struct SavedState {
    /// `None` if the engine keeps nothing on disk.
    directory: Option<PathBuf>,
    content: Option<Vec<u8>>,
    /// False until the process has locked the data directory.
    pub(super) is_writable: bool,
    has_warned: bool,
}

impl SavedState {
    /// Reads the state of the previous run, which is empty for a new node. Modifies no file.
    pub(super) fn open(config: &Config) -> Result<(Self, InheritedSecurity), String> {
        let storage = &config.storage;
        let directory = (storage.engine != Engine::Memory).then(|| storage.data_dir.clone());
        let mut saved = Self { directory, content: None, is_writable: false, has_warned: false };

        // A corrupt file stays unknown in `content`, so that it is written again.
        let bytes = match saved.read(FILE) {
            Ok(bytes) => {
                saved.content.clone_from(&bytes);
                bytes
            }
            Err(error) => {
                Some(saved.read(MIRROR).ok().flatten().ok_or_else(|| saved.unreadable(&error))?)
            }
        };

        let decoded = bytes.map_or_else(
            || Some(InheritedSecurity::default()),
            |it| InheritedSecurity::decode(&it),
        );
        let inherited = decoded.ok_or_else(|| saved.unreadable(&"it is malformed"))?;
        Ok((saved, inherited))
    }

    /// Explains how an operator makes the node forget its previous security files.
    pub(super) fn remedy(&self) -> String {
        match &self.directory {
            Some(directory) => format!(
                "to use the security directory as it is, stop the node and delete {}",
                directory.join(FILE).display()
            ),
            None => "to use the security directory as it is, restart the node".to_owned(),
        }
    }

    /// Writes `state` if it has changed. After a failure, the next call tries again.
    pub(super) fn save(&mut self, state: &InheritedSecurity) {
        let Some(directory) = self.directory.as_ref().filter(|_| self.is_writable) else { return };
        let bytes = state.encode();
        if self.content.as_ref() == Some(&bytes) {
            return;
        }

        let written = write_sealed(&RealFileSystem, directory, FILE, bytes.clone());
        if let Err(error) = &written
            && !self.has_warned
        {
            tracing::warn!(%error, "cannot write {FILE}; a restart without ca.crl would lose recent revocations");
        }
        self.has_warned = written.is_err();
        self.content = written.ok().map(|()| bytes);
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(directory) = self.directory.as_ref().filter(|it| it.is_dir()) else {
            return Ok(None);
        };
        inspect_sealed(&RealFileSystem, &directory.join(name), FILE_BYTES_MAX)
    }

    fn unreadable(&self, cause: &dyn std::fmt::Display) -> String {
        format!(
            "cannot read {FILE}, which has the last revocation lists: {cause}; {}",
            self.remedy()
        )
    }
}
