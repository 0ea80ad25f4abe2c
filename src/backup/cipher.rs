//! Streaming authenticated encryption of backup files: AES-256-GCM in segments, with a per-file key
//! derived by HKDF-SHA256.
//!
//! | bytes | contents |
//! |---|---|
//! | 0 to 7 | `KVBACKUP` |
//! | 8 to 39 | random salt; the file's key is derived from the master key, this salt and the file's path |
//! | rest | segments of 1 MiB, each followed by a 16-byte tag; the last segment is shorter, or empty |
//!
//! Each segment's nonce is its index. Decryption therefore detects a file that was modified, moved,
//! truncated or encrypted with another key. The plaintext size can be computed from the file size.

use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_encryption::{KEY_BYTES, read_key_file};

pub(super) const MAGIC: &[u8; 8] = b"KVBACKUP";

const SALT_BYTES: usize = 32;

/// The size in bytes of the file header, which precedes the first encrypted segment.
const HEADER_BYTES: usize = MAGIC.len() + SALT_BYTES;

/// Plaintext bytes per segment.
const SEGMENT_BYTES: usize = 1 << 20;

const TAG_BYTES: usize = 16;

/// The master key, read from a key file.
#[derive(Clone)]
pub struct Key {
    secret: [u8; KEY_BYTES],
    name: String,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.name)
    }
}

impl Key {
    /// Reads a key file.
    ///
    /// # Errors
    ///
    /// INVALID_REQUEST if the file is unreadable or not exactly 32 bytes long.
    pub fn read(file: &Path) -> Result<Self> {
        read_key_file(file).map(Self::new).map_err(|cause| {
            let message = format!("{cause}; `head -c 32 /dev/urandom > FILE` creates a new key");
            Error::new(Reason::InvalidRequest, message)
        })
    }

    pub(super) fn new(secret: [u8; KEY_BYTES]) -> Self {
        let mut key = Self { secret, name: String::new() };
        // Compute a public identifier that reveals nothing about the master key: the authentication
        // tag of an empty message, encrypted with a derived key that is not used for any file.
        let mut tag = Vec::new();
        key.segment(&[0; SALT_BYTES], "name").seal(0, &mut tag);
        let name = tag.first_chunk().expect("a tag has 16 bytes");
        key.name = format!("{:016x}", u64::from_be_bytes(*name));
        key
    }

    /// Returns a public identifier of the key.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    fn segment(&self, salt: &[u8], path: &str) -> Segments {
        let known = "HKDF supports the requested key length";
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.secret);
        let info: [&[u8]; 2] = [b"kvstore backup ", path.as_bytes()];
        let key = UnboundKey::from(secret.expand(&info, &AES_256_GCM).expect(known));
        Segments(LessSafeKey::new(key))
    }

    /// Reads plaintext from `from` and writes ciphertext to `to`. The encryption key is specific to
    /// `path`, the file's path in the backup target.
    pub(super) fn seal(
        &self,
        path: &str,
        mut from: impl Read,
        mut to: impl Write,
    ) -> io::Result<()> {
        let mut salt = [0; SALT_BYTES];
        aws_lc_rs::rand::fill(&mut salt)
            .map_err(|_| io::Error::other("the random number generator failed"))?;
        to.write_all(MAGIC)?;
        to.write_all(&salt)?;
        let segments = self.segment(&salt, path);
        let mut segment = Vec::new();
        for number in 0.. {
            segment.clear();
            let read = from.by_ref().take(SEGMENT_BYTES as u64).read_to_end(&mut segment)?;
            segments.seal(number, &mut segment);
            to.write_all(&segment)?;
            if read < SEGMENT_BYTES {
                break;
            }
        }
        to.flush()
    }

    /// Decrypts `from`, the contents of the file at `path`, into `to`.
    pub(super) fn open(
        &self,
        path: &str,
        mut from: impl Read,
        mut to: impl Write,
    ) -> io::Result<()> {
        let damaged =
            || io::Error::new(io::ErrorKind::InvalidData, "the file was modified or truncated");
        let mut header = [0; HEADER_BYTES];
        from.read_exact(&mut header).map_err(|_| damaged())?;
        let salt = header.strip_prefix(MAGIC).ok_or_else(damaged)?;
        let segments = self.segment(salt, path);
        let mut segment = Vec::new();
        for number in 0.. {
            segment.clear();
            let most = SEGMENT_BYTES + TAG_BYTES;
            let read = from.by_ref().take(most as u64).read_to_end(&mut segment)?;
            to.write_all(segments.open(number, &mut segment).ok_or_else(damaged)?)?;
            if read < most {
                break;
            }
        }
        to.flush()
    }
}

/// Encrypts the segments of one file.
struct Segments(LessSafeKey);

impl Segments {
    fn nonce(number: u64) -> Nonce {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&number.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&self, number: u64, segment: &mut Vec<u8>) {
        let sealed = self.0.seal_in_place_append_tag(Self::nonce(number), Aad::empty(), segment);
        sealed.expect("a segment is far below the limit of AES-GCM");
    }

    fn open<'a>(&self, number: u64, segment: &'a mut [u8]) -> Option<&'a [u8]> {
        self.0.open_in_place(Self::nonce(number), Aad::empty(), segment).ok().map(|opened| &*opened)
    }
}

/// Returns the plaintext size of an encrypted file of `bytes` bytes, or `None` if that is not a
/// valid size.
pub(super) fn contents_bytes(bytes: u64) -> Option<u64> {
    let (segment, tag) = (SEGMENT_BYTES as u64, TAG_BYTES as u64);
    let sealed = bytes.checked_sub(HEADER_BYTES as u64)?;
    let last = (sealed % (segment + tag)).checked_sub(tag)?;
    Some(sealed / (segment + tag) * segment + last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(key: &Key, path: &str, content: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        key.seal(path, content, &mut sealed).expect("writing to memory succeeds");
        sealed
    }

    fn opened(key: &Key, path: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut opened = Vec::new();
        key.open(path, sealed, &mut opened).ok().map(|()| opened)
    }

    #[test]
    fn encrypted_files_read_back_with_their_sizes() {
        let key = Key::new([7; KEY_BYTES]);
        for bytes in [0, 1, SEGMENT_BYTES - 1, SEGMENT_BYTES, SEGMENT_BYTES + 1, 2 * SEGMENT_BYTES]
        {
            let content: Vec<_> = (0..=255).cycle().take(bytes).collect();
            let sealed = sealed(&key, "t", &content);
            assert_eq!(contents_bytes(sealed.len() as u64), Some(bytes as u64));
            assert!(opened(&key, "t", &sealed) == Some(content), "{bytes}");
            for cut in [0, 39, 40, 55, SEGMENT_BYTES + 56, sealed.len() - 1] {
                let cut = sealed.get(..cut).filter(|cut| cut.len() < sealed.len());
                assert!(cut.is_none_or(|cut| opened(&key, "t", cut).is_none()), "{bytes}");
            }
        }
    }

    #[test]
    fn changed_moved_and_foreign_files_are_refused() {
        let (key, other) = (Key::new([7; KEY_BYTES]), Key::new([8; KEY_BYTES]));
        assert_ne!(key.name(), other.name());
        let sealed = sealed(&key, "a", b"secret");
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        assert_eq!(opened(&key, "b", &sealed), None);
        assert_eq!(opened(&other, "a", &sealed), None);
        for at in 0..sealed.len() {
            let mut bent = sealed.clone();
            bent[at] ^= 1;
            assert_eq!(opened(&key, "a", &bent), None, "{at}");
        }
    }

    #[test]
    fn key_file_of_another_size_is_refused() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        for (bytes, fits) in [(0, false), (31, false), (32, true), (33, false)] {
            std::fs::write(file.path(), vec![1; bytes]).expect("writable");
            assert_eq!(Key::read(file.path()).is_ok(), fits, "{bytes}");
        }
    }
}
