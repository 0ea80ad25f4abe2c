//! Decompresses requests within the size limit and the client's memory budget.

use std::io::{self, Read};

use kvstore_core::error::{Error, Reason, Result};

use super::memory::CallMemory;

/// Base-2 logarithm of the largest accepted zstd window, 8 MiB. The zstd specification recommends
/// that decoders support this size, and only the "ultra" compression levels exceed it. Without the
/// limit, a frame of a few bytes could request a 128 MiB window.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// Decompressed output is counted against the memory budget in increments of this size.
const STEP_BYTES: u64 = 64 << 10;

/// A compression format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    /// Decompresses `encoded`, appends the result to `output`, and counts it against the client's
    /// memory budget.
    ///
    /// # Errors
    ///
    /// LIMIT_EXCEEDED above `max` bytes, OVERLOADED if the memory budget is exhausted, and
    /// INVALID_REQUEST if the data is malformed.
    pub(super) fn decompress(
        self,
        encoded: &[u8],
        output: &mut Vec<u8>,
        max: usize,
        memory: &CallMemory,
    ) -> Result<()> {
        let mut decoder = self.decoder(encoded).map_err(|error| undecodable(&error))?;
        let start = output.len();
        loop {
            let read = decoder.by_ref().take(STEP_BYTES).read_to_end(output);
            if read.map_err(|error| undecodable(&error))? == 0 {
                return Ok(());
            }
            if output.len() - start > max {
                return Err(too_large(max, format_args!("more than {max}")));
            }
            memory.charge_request(encoded.len().max(output.len()))?;
        }
    }

    fn decoder(self, encoded: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        Ok(match self {
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(encoded)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(encoded)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
        })
    }
}

/// Returns the error for a request of `got` bytes, which exceeds `max`.
pub(super) fn too_large(max: usize, got: impl std::fmt::Display) -> Error {
    Error::limit("kvstore.limits.request-size", "the request", max, got, "bytes")
}

fn undecodable(error: &io::Error) -> Error {
    let message = format!("the body does not match its content encoding: {error}");
    Error::new(Reason::InvalidRequest, message)
}
