//! The header of an encrypted file. Integers are little-endian.
//!
//! | bytes | contents |
//! |---|---|
//! | 0..8 | magic, `kvs-encr` |
//! | 8..12 | format version, 1 |
//! | 12..20 | id of the master key |
//! | 20..52 | random salt |
//! | 52..56 | CRC-32C of bytes 0..52 |
//! | 56..4096 | zeros, which keep the content aligned to pages |
//!
//! The checksum distinguishes a corrupt key id from a missing key. A file with a corrupt header
//! counts as plaintext, so the layer above finds its own checksums wrong and reports corruption.

use std::io;

use super::File;
use super::keys::KeyId;

/// The offset of the content.
pub(super) const HEADER_BYTES: u64 = 4096;

const MAGIC: &[u8; 8] = b"kvs-encr";
const VERSION: u32 = 1;
const FIELD_BYTES: usize = 52;
const ENCODED_BYTES: usize = FIELD_BYTES + 4;

/// Makes the keystream of each file unique.
pub(super) type Salt = [u8; 32];

/// The values from which a file's keystream is derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub(crate) key: KeyId,
    pub(super) salt: Salt,
}

impl Header {
    /// Reads the header of a file as it is stored. Returns `None` for plaintext.
    pub(crate) fn read(file: &dyn File) -> io::Result<Option<Self>> {
        let mut bytes = [0; ENCODED_BYTES];
        let count = file.read_at(&mut bytes, 0)?;
        Self::decode(&bytes[..count])
    }

    /// Decodes the start of a file. Fails only for an intact header of an unknown version.
    pub fn decode(bytes: &[u8]) -> io::Result<Option<Self>> {
        let Some(bytes) = bytes.first_chunk::<ENCODED_BYTES>() else { return Ok(None) };
        let (fields, checksum) = bytes.split_at(FIELD_BYTES);
        if !fields.starts_with(MAGIC) || crc32c::crc32c(fields).to_le_bytes() != checksum {
            return Ok(None);
        }

        let version = u32::from_le_bytes(field(fields, 8));
        if version != VERSION {
            let message = format!(
                "the file has encryption format {version}, but this release reads only format {VERSION}"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }

        Ok(Some(Self { key: KeyId(field(fields, 12)), salt: field(fields, 20) }))
    }

    /// Encodes the header without its padding.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &VERSION.to_le_bytes(), &self.key.0, &self.salt].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        assert_eq!(bytes.len(), ENCODED_BYTES);
        bytes
    }
}

fn field<const N: usize>(fields: &[u8], offset: usize) -> [u8; N] {
    *fields[offset..].first_chunk().expect("the field is within the header")
}
