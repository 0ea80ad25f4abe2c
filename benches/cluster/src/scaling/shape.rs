//! The size and shard count of a measured cluster, and how it got them.

use std::fmt;

use crate::Outcome;
use crate::options::whole;

/// One entry of `nodes=LIST`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    pub nodes: usize,
    /// `None` leaves the count to the cluster's settings.
    pub shards: Option<usize>,
    /// True if the cluster is created in this shape, instead of growing from the baseline.
    pub is_new: bool,
}

impl Shape {
    /// The cluster that all others are compared with: the largest in which every node has all keys.
    pub const BASELINE: Self = Self { nodes: 3, shards: None, is_new: false };

    /// Parses `NODES`, `NODES/SHARDS` or `NODES/SHARDS/new`.
    pub fn parse(text: &str) -> Outcome<Self> {
        let (nodes, shards, is_new) = match text.split('/').collect::<Vec<_>>()[..] {
            [nodes] => (nodes, None, false),
            [nodes, shards] => (nodes, Some(shards), false),
            [nodes, shards, "new"] => (nodes, Some(shards), true),
            _ => return Err("expected NODES, NODES/SHARDS or NODES/SHARDS/new".into()),
        };

        let shards = shards.map(|shards| whole(shards, 4_096)).transpose()?;
        Ok(Self { nodes: whole(nodes, 100)?, shards, is_new })
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.nodes)?;
        if let Some(shards) = self.shards {
            write!(f, "/{shards}")?;
        }
        f.write_str(if self.is_new { "/new" } else { "" })
    }
}
