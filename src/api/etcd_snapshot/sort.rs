//! A stable external merge sort of key/value pairs.
//!
//! A full buffer is written as a sorted **run**, and [`FAN_IN`] runs of one tier are merged into a
//! run of the next tier, so the number of open files grows only logarithmically. A merge keeps one
//! key of each run in memory, but no values.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::{mem, vec};

use kvstore_encryption::UnnamedFile;

use crate::etcd_snapshot::scratch::Scratch;

/// The memory that one sort uses for unsorted records.
pub const SORT_BUFFER_BYTES: usize = if cfg!(test) { 8 << 10 } else { 8 << 20 };

const FAN_IN: usize = if cfg!(test) { 3 } else { 32 };
const READ_BUFFER_BYTES: usize = 64 << 10;

/// The memory of a buffered pair beyond its bytes: its slot, spare capacity and allocation padding.
const PAIR_OVERHEAD_BYTES: usize = 128;

pub(crate) type Pair = (Vec<u8>, Vec<u8>);

pub(crate) struct Sorter {
    scratch: Scratch,
    buffer: Vec<Pair>,
    buffered_bytes: usize,
    /// Oldest first, so tiers never increase.
    runs: Vec<Run>,
}

/// A file of sorted pairs, in which each key and value has a length prefix.
struct Run {
    file: UnnamedFile,
    tier: u32,
}

impl Sorter {
    pub(crate) const fn new(scratch: Scratch) -> Self {
        Self { scratch, buffer: Vec::new(), buffered_bytes: 0, runs: Vec::new() }
    }

    pub(crate) fn add(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        self.buffered_bytes += key.len() + value.len() + PAIR_OVERHEAD_BYTES;
        self.buffer.push((key, value));
        if self.buffered_bytes < SORT_BUFFER_BYTES {
            return Ok(());
        }

        let pairs = self.take_buffer();
        self.write_run(pairs, 0)?;

        let mut tier = 0;
        while let Some(first) = self.runs.len().checked_sub(FAN_IN)
            && self.runs[first].tier == tier
        {
            let merge = Merge::new(self.runs.split_off(first))?;
            tier += 1;
            self.write_run(SortedPairs::Merge(merge), tier)?;
        }
        Ok(())
    }

    /// Returns the pairs in key order. Pairs with equal keys keep their insertion order.
    pub(crate) fn finish(mut self) -> io::Result<SortedPairs> {
        let pairs = self.take_buffer();
        if self.runs.is_empty() {
            return Ok(pairs);
        }

        self.write_run(pairs, 0)?;
        Merge::new(self.runs).map(SortedPairs::Merge)
    }

    fn take_buffer(&mut self) -> SortedPairs {
        self.buffer.sort_by(|left, right| left.0.cmp(&right.0));
        self.buffered_bytes = 0;
        SortedPairs::Buffer(mem::take(&mut self.buffer).into_iter())
    }

    fn write_run(&mut self, mut pairs: SortedPairs, tier: u32) -> io::Result<()> {
        let mut file = self.scratch.create()?;
        while let Some((key, value)) = pairs.next()? {
            for field in [key, value] {
                let length = u32::try_from(field.len()).map_err(io::Error::other)?;
                file.append(&length.to_le_bytes())?;
                file.append(&field)?;
            }
        }

        self.runs.push(Run { file: file.finish()?, tier });
        Ok(())
    }
}

pub(crate) enum SortedPairs {
    Buffer(vec::IntoIter<Pair>),
    Merge(Merge),
}

impl SortedPairs {
    pub(crate) fn next(&mut self) -> io::Result<Option<Pair>> {
        match self {
            Self::Buffer(pairs) => Ok(pairs.next()),
            Self::Merge(merge) => merge.next(),
        }
    }

    /// Returns the key of the next pair.
    pub(crate) fn peek_key(&self) -> Option<&[u8]> {
        match self {
            Self::Buffer(pairs) => pairs.as_slice().first().map(|(key, _)| &key[..]),
            Self::Merge(merge) => merge.heads.peek().map(|Reverse((key, _))| &key[..]),
        }
    }
}

pub(crate) struct Merge {
    runs: Vec<BufReader<UnnamedFile>>,
    /// The next key of each unfinished run, with the run's index.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
}

impl Merge {
    fn new(runs: Vec<Run>) -> io::Result<Self> {
        let runs =
            runs.into_iter().map(|run| BufReader::with_capacity(READ_BUFFER_BYTES, run.file));
        let mut merge = Self { runs: runs.collect(), heads: BinaryHeap::new() };

        for run in 0..merge.runs.len() {
            merge.read_head(run)?;
        }
        Ok(merge)
    }

    fn next(&mut self) -> io::Result<Option<Pair>> {
        let Some(Reverse((key, run))) = self.heads.pop() else { return Ok(None) };
        let value = self.read_field(run)?;
        self.read_head(run)?;
        Ok(Some((key, value)))
    }

    fn read_head(&mut self, run: usize) -> io::Result<()> {
        if !self.runs[run].fill_buf()?.is_empty() {
            let key = self.read_field(run)?;
            self.heads.push(Reverse((key, run)));
        }
        Ok(())
    }

    fn read_field(&mut self, run: usize) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.runs[run].read_exact(&mut length)?;

        let mut field = vec![0; u32::from_le_bytes(length) as usize];
        self.runs[run].read_exact(&mut field)?;
        Ok(field)
    }
}
