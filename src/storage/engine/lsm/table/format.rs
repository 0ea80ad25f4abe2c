//! The SSTable file layout: sections, footer and block framing. To **seal** a block is to
//! optionally compress it and append its kind and checksum.
//!
//! The sections are contiguous, so every byte of the file is covered by a checksum:
//!
//! | section | content |
//! |---|---|
//! | data | sealed data blocks, in key order |
//! | filter | sealed Bloom filter pieces; may be empty |
//! | range deletions | one sealed block; may be empty |
//! | index | sealed index pieces, in key order, then the top-level index |
//! | properties | one sealed block |
//! | footer | 64 bytes |
//!
//! | footer | bytes | content |
//! |---|---|---|
//! | filter, range deletions, index, properties | 4 x 4 | start offset of each section; data starts at 0 |
//! | size | 4 | size of the file |
//! | version | 4 | [`VERSION`] |
//! | uid | 8 | random; part of every checksum, so that a block from another table is detected |
//! | reserved | 16 | zero |
//! | checksum | 8 | xxh3-64 over the preceding 48 bytes |
//! | magic | 8 | [`MAGIC`] |
//!
//! | sealed block | bytes | content |
//! |---|---|---|
//! | payload | * | kinds 1 and 2 start with the uncompressed size (4 bytes) |
//! | kind | 1 | 0: uncompressed, 1: LZ4 block, 2: Zstandard frame |
//! | checksum | 8 | xxh3-64 over payload and kind, seeded from the uid and the block's offset ([`seed`]) |
//!
//! Integers are little-endian. Offsets have 32 bits, so a table is smaller than 4 GiB. The uid is
//! independent of the file number, so that a file can be hard-linked or transferred under another
//! name.

use std::cell::RefCell;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::engine::lsm::options::Compression;
use crate::engine::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::util::coding::Cursor;

/// Last eight bytes of a table.
pub(crate) const MAGIC: [u8; 8] = *b"kvTABLE\n";

/// The version of the format that is written, and the only one that is read.
pub(crate) const VERSION: u32 = 1;

/// Size of the footer.
pub(crate) const FOOTER_BYTES: usize = 64;

/// Size of the trailer after each block's payload: the compression kind and the checksum.
pub(crate) const SEAL_BYTES: usize = 9;

/// [`SEAL_BYTES`] as a `u32`, for arithmetic on file offsets.
pub(crate) const SEAL_BYTES_U32: u32 = 9;

const _: () = assert!(SEAL_BYTES == SEAL_BYTES_U32 as usize, "the constants must be equal");

/// Maximum uncompressed payload size: one maximum-size entry plus block overhead.
pub(crate) const PAYLOAD_BYTES_MAX: usize = VALUE_BYTES_MAX + 2 * KEY_BYTES_MAX + (1 << 20);

/// Compression must save at least 1/SAVING_PARTS (12 %) of a block. A smaller saving is not worth
/// the decompression time.
const SAVING_PARTS: usize = 8;

/// A larger block holds a single value, of which flushes and compactions avoid copies.
pub(crate) const HUGE_BLOCK_BYTES: usize = 2 << 20;

/// A larger block is not compressed, because that needs a second copy for each write and read.
const COMPRESSED_BYTES_MAX: usize = 12 << 20;

const KIND_RAW: u8 = 0;
const KIND_LZ4: u8 = 1;
/// The highest kind.
pub(super) const KIND_ZSTD: u8 = 2;

/// Describes corruption in a table. The caller adds the file and offset.
pub(crate) type TableCorruption = String;

/// A random identifier assigned to a table when it is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct TableUid(pub(crate) u64);

/// A table's footer, which holds the start offset of each section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) filter: u32,
    pub(crate) range_deletions: u32,
    pub(crate) index: u32,
    pub(crate) properties: u32,
    /// Size of the whole file, in bytes.
    pub(crate) size: u32,
    pub(crate) uid: TableUid,
}

impl Footer {
    /// Encodes the footer in its on-disk format.
    pub(crate) fn encode(&self) -> [u8; FOOTER_BYTES] {
        let mut bytes = Vec::with_capacity(FOOTER_BYTES);
        let offsets = [self.filter, self.range_deletions, self.index, self.properties];
        for number in offsets.into_iter().chain([self.size, VERSION]) {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&self.uid.0.to_le_bytes());
        bytes.extend_from_slice(&[0; 16]);
        let checksum = xxh3_64(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.extend_from_slice(&MAGIC);
        bytes.try_into().expect("the parts add up to the size of a footer")
    }

    /// Decodes and validates the footer of a file of `size` bytes.
    pub(crate) fn decode(bytes: &[u8; FOOTER_BYTES], size: u64) -> Result<Self, TableCorruption> {
        let cut = || "the footer is truncated".to_owned();
        let (body, seal) = bytes.split_at(FOOTER_BYTES - 16);
        let mut seal = Cursor::new(seal);
        let checksum = seal.u64().ok_or_else(cut)?;
        if seal.rest() != MAGIC {
            return Err("not a table: wrong magic number in the last 8 bytes".to_owned());
        }

        let mut cursor = Cursor::new(body);
        let mut number = || cursor.u32().ok_or_else(cut);
        let footer = Self {
            filter: number()?,
            range_deletions: number()?,
            index: number()?,
            properties: number()?,
            size: number()?,
            uid: TableUid(0),
        };
        let version = number()?;
        let footer = Self { uid: TableUid(cursor.u64().ok_or_else(cut)?), ..footer };

        // Check the version first, because a later version may compute the checksum differently.
        if version != VERSION {
            return Err(format!("unsupported table format version {version}, expected {VERSION}"));
        }
        if checksum != xxh3_64(body) {
            return Err("the checksum of the footer does not match".to_owned());
        }
        if u64::from(footer.size) != size {
            let stated = footer.size;
            return Err(format!("the file has {size} bytes, its footer says {stated}"));
        }
        footer.check_order()?;
        Ok(footer)
    }

    fn check_order(&self) -> Result<(), TableCorruption> {
        let end = self.size.checked_sub(64).ok_or("the file is smaller than a footer")?;
        let borders = [self.filter, self.range_deletions, self.index, self.properties, end];
        if borders.is_sorted() {
            return Ok(());
        }
        Err(format!("the sections of the table overlap: {borders:?}"))
    }
}

/// Derives a block's checksum seed from its table and offset, so that misdirected reads and writes
/// are detected.
pub(crate) fn seed(uid: TableUid, offset: u32) -> u64 {
    let place = uid.0 ^ u64::from(offset).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    // Multiply by a second odd constant, so that the seeds of nearby offsets differ in many bits.
    (place ^ place >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// Compresses and checksums blocks. Reuses its compression state to avoid allocating per block.
pub(crate) struct Sealer {
    compression: Compression,
    buffer: Vec<u8>,
    zstd: Option<zstd::bulk::Compressor<'static>>,
}

impl Sealer {
    /// Creates a sealer that uses the given compression.
    pub(crate) fn new(compression: Compression) -> Self {
        let zstd = match compression {
            Compression::Zstd(level) => zstd::bulk::Compressor::new(level).ok(),
            Compression::None | Compression::Lz4 => None,
        };
        Self { compression, buffer: Vec::new(), zstd }
    }

    /// Appends `payload` to `out` as a checksummed block, compressed if that saves enough space.
    /// `offset` is the block's offset in the file.
    pub(crate) fn seal(&mut self, payload: &[u8], uid: TableUid, offset: u32, out: &mut Vec<u8>) {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a payload is bounded by its builder");
        match self.compress(payload) {
            Some((kind, packed)) => seal_kind(packed, kind, uid, offset, out),
            None => seal_raw(payload, uid, offset, out),
        }
    }

    /// As [`Self::seal`], but reuses the memory of `payload`, and keeps no buffer of its size.
    pub(crate) fn seal_in_place(&mut self, payload: &mut Vec<u8>, uid: TableUid, offset: u32) {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a payload is bounded by its builder");
        if payload.len() <= COMPRESSED_BYTES_MAX
            && let Some((kind, packed)) = self.compress(payload)
        {
            payload.clear();
            seal_kind(packed, kind, uid, offset, payload);
        } else {
            append_seal(0, KIND_RAW, uid, offset, payload);
        }
        self.buffer = Vec::new();
    }

    /// Returns the block kind and the compressed payload, or `None` if the payload should be stored
    /// uncompressed.
    fn compress(&mut self, payload: &[u8]) -> Option<(u8, &[u8])> {
        let size = u32::try_from(payload.len()).ok()?;
        let bound = match self.compression {
            Compression::None => return None,
            Compression::Lz4 => lz4_flex::block::get_maximum_output_size(payload.len()),
            Compression::Zstd(_) => zstd::zstd_safe::compress_bound(payload.len()),
        };
        // The buffer never shrinks, because growing it again would zero it for every block.
        self.buffer.resize(self.buffer.len().max(4 + bound), 0);
        let (head, body) = self.buffer.split_at_mut(4);
        head.copy_from_slice(&size.to_le_bytes());
        let (kind, packed) = match self.compression {
            Compression::None => return None,
            Compression::Lz4 => (KIND_LZ4, lz4_flex::block::compress_into(payload, body).ok()?),
            Compression::Zstd(_) => {
                (KIND_ZSTD, self.zstd.as_mut()?.compress_to_buffer(payload, body).ok()?)
            }
        };
        let packed = &self.buffer[..4 + packed];
        (packed.len() + payload.len() / SAVING_PARTS <= payload.len()).then_some((kind, packed))
    }
}

/// Appends `payload` to `out` as an uncompressed, checksummed block.
pub(crate) fn seal_raw(payload: &[u8], uid: TableUid, offset: u32, out: &mut Vec<u8>) {
    seal_kind(payload, KIND_RAW, uid, offset, out);
}

fn seal_kind(payload: &[u8], kind: u8, uid: TableUid, offset: u32, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(payload);
    append_seal(start, kind, uid, offset, out);
}

/// Completes the block whose payload is `out[start..]`.
fn append_seal(start: usize, kind: u8, uid: TableUid, offset: u32, out: &mut Vec<u8>) {
    out.push(kind);
    let checksum = xxh3_64_with_seed(&out[start..], seed(uid, offset));
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// Verifies the checksum of a block read from disk, and returns its decompressed payload. An
/// uncompressed block needs no allocation. A compressed block allocates at most
/// [`PAYLOAD_BYTES_MAX`], and only after its checksum has been verified.
pub(crate) fn unseal(
    mut sealed: Vec<u8>,
    uid: TableUid,
    offset: u32,
) -> Result<Vec<u8>, TableCorruption> {
    let (kind, payload_bytes) = check_seal(&sealed, uid, offset)?;
    if kind == KIND_RAW {
        sealed.truncate(payload_bytes);
        return Ok(sealed);
    }
    decompress(kind, &sealed[..payload_bytes])
}

/// Like [`unseal`], but takes borrowed bytes.
pub(crate) fn unseal_slice(
    sealed: &[u8],
    uid: TableUid,
    offset: u32,
) -> Result<Vec<u8>, TableCorruption> {
    let (kind, payload_bytes) = check_seal(sealed, uid, offset)?;
    let payload = &sealed[..payload_bytes];
    if kind == KIND_RAW { Ok(payload.to_vec()) } else { decompress(kind, payload) }
}

fn check_seal(sealed: &[u8], uid: TableUid, offset: u32) -> Result<(u8, usize), TableCorruption> {
    let Some((body, checksum)) = sealed.split_last_chunk() else {
        return Err(format!("block has {} bytes, the minimum is {SEAL_BYTES}", sealed.len()));
    };
    if u64::from_le_bytes(*checksum) != xxh3_64_with_seed(body, seed(uid, offset)) {
        return Err("the checksum of the block does not match".to_owned());
    }
    let Some((&kind, payload)) = body.split_last() else {
        return Err("the block is missing its type byte".to_owned());
    };
    Ok((kind, payload.len()))
}

thread_local! {
    /// The Zstandard decompression context. It is reused because creating a context queries the
    /// CPU's features, which is slow in a virtual machine.
    static ZSTD: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

fn decompress(kind: u8, packed: &[u8]) -> Result<Vec<u8>, TableCorruption> {
    let mut cursor = Cursor::new(packed);
    let size = cursor.u32().ok_or("compressed block has no size header")? as usize;
    if size > PAYLOAD_BYTES_MAX {
        return Err(format!("block has {size} bytes, the maximum is {PAYLOAD_BYTES_MAX}"));
    }
    // LZ4 cannot exceed a ratio of 255, so reject a larger size before allocating memory for it.
    if kind == KIND_LZ4 && size / 255 > packed.len() {
        return Err(format!("{} bytes of LZ4 cannot decompress to {size} bytes", packed.len()));
    }
    let mut payload = vec![0; size];
    let unpacked = match kind {
        KIND_LZ4 => lz4_flex::block::decompress_into(cursor.rest(), &mut payload)
            .map_err(|error| format!("LZ4: {error}"))?,
        KIND_ZSTD => ZSTD
            .with_borrow_mut(|zstd| zstd.decompress_to_buffer(cursor.rest(), &mut payload))
            .map_err(|error| format!("Zstandard: {error}"))?,
        _ => return Err(format!("unknown block kind {kind}, expected 0, 1 or 2")),
    };
    if unpacked != size {
        return Err(format!("block decompressed to {unpacked} bytes, expected {size}"));
    }
    Ok(payload)
}

#[cfg(test)]
#[expect(clippy::cast_possible_truncation, reason = "numbers of tests are small")]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const UID: TableUid = TableUid(77);

    fn sealed(payload: &[u8], compression: Compression, offset: u32) -> Vec<u8> {
        let mut out = Vec::new();
        Sealer::new(compression).seal(payload, UID, offset, &mut out);
        out
    }

    #[test]
    fn block_is_accepted_only_at_its_own_offset_in_its_own_table() {
        let block = sealed(b"payload", Compression::None, 100);
        assert_eq!(unseal(block.clone(), UID, 100), Ok(b"payload".to_vec()));
        assert!(unseal(block.clone(), UID, 101).is_err());
        assert!(unseal(block, TableUid(78), 100).is_err());
    }

    #[test]
    fn payload_that_compresses_poorly_is_stored_uncompressed() {
        let random: Vec<u8> = (0..100u64).flat_map(|i| xxh3_64(&[i as u8]).to_le_bytes()).collect();
        for compression in [Compression::Lz4, Compression::Zstd(1)] {
            assert_eq!(sealed(&random, compression, 0).len(), random.len() + SEAL_BYTES);
            assert!(sealed(&[7; 1000], compression, 0).len() < 100);
        }
    }

    #[test]
    fn zstd_context_is_reusable_after_a_truncated_frame() {
        let payload = b"a payload that repeats itself, ".repeat(100);
        let block = sealed(&payload, Compression::Zstd(1), 0);
        let packed = &block[..block.len() - SEAL_BYTES];
        for cut in 0..packed.len() {
            assert!(decompress(KIND_ZSTD, &packed[..cut]).is_err(), "{cut} bytes");
            assert_eq!(decompress(KIND_ZSTD, packed).as_ref(), Ok(&payload), "after {cut} bytes");
        }
    }

    #[test]
    fn a_footer_reads_back_and_notices_every_flipped_bit() {
        let footer = Footer {
            filter: 1000,
            range_deletions: 1500,
            index: 1500,
            properties: 1600,
            size: 2000,
            uid: UID,
        };
        let bytes = footer.encode();
        assert_eq!(Footer::decode(&bytes, 2000), Ok(footer));
        assert!(Footer::decode(&bytes, 2001).is_err());
        for bit in 0..FOOTER_BYTES * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Footer::decode(&flipped, 2000).is_err(), "bit {bit}");
        }
        let overlapping = Footer { index: 1400, ..footer }.encode();
        assert!(Footer::decode(&overlapping, 2000).expect_err("overlap").contains("overlap"));
    }

    proptest! {
        #[test]
        fn every_payload_reads_back(payload: Vec<u8>, repeat in 1..50usize, offset: u32) {
            let payload = payload.repeat(repeat);
            for compression in [Compression::None, Compression::Lz4, Compression::Zstd(3)] {
                let block = sealed(&payload, compression, offset);
                prop_assert_eq!(unseal_slice(&block, UID, offset), Ok(payload.clone()));
                prop_assert_eq!(unseal(block, UID, offset), Ok(payload.clone()));
            }
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_decompressed(bytes: Vec<u8>, kind: u8) {
            let _ = unseal(bytes.clone(), UID, 0);
            let mut out = Vec::new();
            seal_kind(&bytes, kind, UID, 0, &mut out);
            let _ = unseal(out, UID, 0);
        }
    }
}
