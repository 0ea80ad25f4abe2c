//! The workload's indexes, and the calls that create, list and drop them.

use kvstore_net::proto::v1::{CreateIndexRequest, DropIndexRequest, ListIndexesRequest};
use tokio::time::Instant;

use super::super::super::Check;
use super::super::super::client::{Client, TIMEOUT};
use super::PREFIX;

/// The definition of an index.
#[derive(Debug, Clone, Copy)]
pub(super) struct Index {
    pub(super) name: &'static str,
    /// A pattern if it contains `*`.
    prefix: &'static str,
    pub(super) fields: &'static [&'static str],
    segments: u32,
    /// Key prefixes whose queries the index can serve.
    pub(super) scopes: &'static [&'static str],
}

/// The index that is never dropped, so that it lives through the split and is in the backups.
pub(super) const PERMANENT: Index =
    Index { name: "by-n", prefix: PREFIX, fields: &["/n"], segments: 0, scopes: &[PREFIX] };

/// The number of leading [`INDEXES`] without patterns and times.
pub(super) const PREFIX_INDEXES: usize = 7;

/// All indexes: a simple one, a compound one, a partitioned one, one on part of the keys, and then
/// those with field expressions, of which the last has a pattern.
pub(super) const INDEXES: [Index; 8] = [
    PERMANENT,
    Index {
        name: "by-kind-and-n",
        prefix: PREFIX,
        fields: &["/kind", "/n"],
        segments: 0,
        scopes: &[PREFIX, PREFIX, "index/a/"],
    },
    Index {
        name: "partitions-by-kind",
        prefix: PREFIX,
        fields: &["/kind"],
        segments: 2,
        scopes: &["index/a/", "index/b/"],
    },
    Index {
        name: "a-by-first-tag",
        prefix: "index/a/",
        fields: &["/tags/0"],
        segments: 0,
        scopes: &["index/a/"],
    },
    Index {
        name: "by-tag",
        prefix: PREFIX,
        fields: &["each(/tags)"],
        segments: 0,
        scopes: &[PREFIX],
    },
    Index {
        name: "by-folded-kind-and-falling-n",
        prefix: PREFIX,
        fields: &["nocase(/kind)", "-/n"],
        segments: 0,
        scopes: &[PREFIX, PREFIX, "index/a/"],
    },
    Index {
        name: "partitions-by-folded-tag",
        prefix: PREFIX,
        fields: &["nocase(each(/tags))", "-nocase(/n)", "/kind"],
        segments: 2,
        scopes: &["index/a/", "index/b/"],
    },
    Index {
        name: "pattern-by-falling-time",
        prefix: "index/*/",
        fields: &["-time(/at)"],
        segments: 2,
        scopes: &["index/a/", "index/b/"],
    },
];

impl Index {
    pub(super) fn create_request(&self) -> CreateIndexRequest {
        let mut request = CreateIndexRequest::default();
        self.name.clone_into(&mut request.name);
        request.fields = self.fields.iter().map(|field| (*field).to_owned()).collect();
        if self.prefix.contains('*') {
            self.prefix.clone_into(&mut request.pattern);
        } else {
            self.prefix.clone_into(&mut request.prefix);
            request.segments = self.segments;
        }
        request
    }

    pub(super) fn drop_request(&self) -> DropIndexRequest {
        let mut request = DropIndexRequest::default();
        self.name.clone_into(&mut request.name);
        request
    }
}

/// Waits until all listed indexes are ready, checks their definitions, and returns them.
pub(super) async fn await_ready(client: &Client<'_>) -> Check<Vec<Index>> {
    let deadline = Instant::now() + TIMEOUT;
    let listed = loop {
        let listed = client.send_until_ok(ListIndexesRequest::default()).await?.indexes;
        if listed.iter().all(|index| index.ready) {
            break listed;
        }
        if Instant::now() > deadline {
            return Err(format!("an index build never ends: {listed:?}"));
        }
        client.world.sleep_ms(100..300).await;
    };

    let known = listed.iter().map(|found| {
        let keys = if found.pattern.is_empty() { &found.prefix } else { &found.pattern };
        let is_same = |index: &Index| {
            (index.name, index.prefix, index.segments)
                == (found.name.as_str(), keys.as_str(), found.segments)
                && found.fields == index.fields
        };
        INDEXES.into_iter().find(is_same).ok_or_else(|| format!("{found:?} was never created"))
    });
    known.collect()
}
