//! AES-256-CTR with random access: the counter is the offset divided by the block size.

use std::io;

use aws_lc_rs::cipher::{AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};

use super::keys::random_bytes;

const BLOCK_BYTES: usize = 16;

/// Limits the buffer of one write, which then also stays in the processor's cache.
const WRITE_CHUNK_BYTES: usize = 256 << 10;

/// The keystream of one file. It must never encrypt two different contents at one offset, because
/// the XOR of the ciphertexts would equal the XOR of the contents.
#[derive(Debug)]
pub(crate) struct Keystream(EncryptingKey);

impl Keystream {
    pub(super) fn new(key: UnboundCipherKey) -> Self {
        Self(EncryptingKey::ctr(key).expect("AES supports counter mode"))
    }

    /// Creates a keystream whose key is stored nowhere.
    pub(crate) fn random() -> Self {
        Self::new(UnboundCipherKey::new(&AES_256, &random_bytes()).expect("the key has 256 bits"))
    }

    /// Encrypts or decrypts `bytes`, which start at `offset` of the file's content.
    pub(crate) fn apply(&self, bytes: &mut [u8], offset: u64) {
        let block = offset / BLOCK_BYTES as u64;
        let skipped = usize::try_from(offset % BLOCK_BYTES as u64).expect("less than a block");
        if skipped == 0 {
            return self.apply_from_block(bytes, block);
        }

        let (head, rest) = bytes.split_at_mut(bytes.len().min(BLOCK_BYTES - skipped));
        let mut mask = [0; BLOCK_BYTES];
        self.apply_from_block(&mut mask, block);
        for (byte, mask) in head.iter_mut().zip(&mask[skipped..]) {
            *byte ^= mask;
        }

        self.apply_from_block(rest, block + 1);
    }

    /// Encrypts `bytes` in chunks, and passes each chunk with its offset to `write`.
    pub(crate) fn encrypt_to(
        &self,
        bytes: &[u8],
        mut offset: u64,
        write: impl Fn(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut buffer = Vec::new();
        for chunk in bytes.chunks(WRITE_CHUNK_BYTES) {
            chunk.clone_into(&mut buffer);
            self.apply(&mut buffer, offset);
            write(&buffer, offset)?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    fn apply_from_block(&self, bytes: &mut [u8], block: u64) {
        let counter = EncryptionContext::Iv128(u128::from(block).to_be_bytes().into());
        self.0.less_safe_encrypt(bytes, counter).expect("counter mode accepts any length");
    }
}
