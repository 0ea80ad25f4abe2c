//! An open encrypted file. Its offsets and sizes exclude the header.

use std::io;
use std::sync::Arc;

use super::File;
use super::audit::AuditedFile;
use super::header::HEADER_BYTES;
use super::keystream::Keystream;

#[derive(Debug)]
pub(super) struct EncryptedFile {
    pub(super) stored: Arc<dyn File>,
    pub(super) keystream: Keystream,
    pub(super) audit: Option<Arc<AuditedFile>>,
}

/// Converts an offset in the content to an offset in the stored file.
const fn stored_offset(offset: u64) -> u64 {
    offset.saturating_add(HEADER_BYTES)
}

impl File for EncryptedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let count = self.read_stored_at(buffer, offset)?;
        self.keystream.apply(&mut buffer[..count], offset);
        Ok(count)
    }

    fn read_stored_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.stored.read_at(buffer, stored_offset(offset))
    }

    fn try_read_cached(&self, buffer: &mut [u8], offset: u64) -> bool {
        let is_cached = self.stored.try_read_cached(buffer, stored_offset(offset));
        if is_cached {
            self.keystream.apply(buffer, offset);
        }
        is_cached
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.keystream.encrypt_to(bytes, offset, |ciphertext, offset| {
            self.stored.write_at(ciphertext, stored_offset(offset))?;
            if let Some(audit) = &self.audit {
                audit.record(ciphertext, offset);
            }
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.stored.sync_data()
    }

    // The new space stays unencrypted, because encrypted zeros would reveal the keystream.
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.stored.allocate(stored_offset(len))
    }

    fn deallocate(&self, offset: u64) -> io::Result<()> {
        self.stored.deallocate(stored_offset(offset))
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.stored.truncate(stored_offset(len))
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.stored.size()?.saturating_sub(HEADER_BYTES))
    }
}
