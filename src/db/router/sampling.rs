//! Classifies a sample of the requests for the node's request mix (`node/request_mix.rs`).

use kvstore_core::cluster::placement_hash;
use kvstore_core::types::Key;

use super::{Atomicity, Batch, Layouts, Query};
use crate::node::request_mix::{RequestKind, RequestSampler};

impl Layouts {
    #[inline]
    pub(super) fn sample_read<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) {
        if RequestSampler::is_due() {
            self.record_sample(RequestKind::Read, &mut keys.into_iter());
        }
    }

    #[inline]
    pub(super) fn sample_write<'k>(&self, keys: impl IntoIterator<Item = &'k Key>) {
        if RequestSampler::is_due() {
            self.record_sample(RequestKind::AtomicWrite, &mut keys.into_iter().map(Key::as_bytes));
        }
    }

    pub(super) fn sample_batch(&self, batch: &Batch, atomicity: &Atomicity) {
        if RequestSampler::is_due() {
            let kind = match atomicity {
                Atomicity::Required => RequestKind::AtomicWrite,
                Atomicity::PerShard => RequestKind::PerShardWrite,
            };
            self.record_sample(kind, &mut batch.entries.iter().map(|(key, _)| key.as_bytes()));
        }
    }

    pub(super) fn sample_range(&self, query: &Query) {
        if !RequestSampler::is_due() {
            return;
        }

        let sampler = self.base_route().request_sampler();
        let range = query.range();
        match sampler.key_groups().and_then(|rule| rule.group_of_range(range.start, range.end?)) {
            Some(group) => self.record_sample(RequestKind::Read, &mut std::iter::once(group)),
            None => sampler.record_across_groups(RequestKind::Read),
        }
    }

    #[cold]
    fn record_sample(&self, kind: RequestKind, keys: &mut dyn Iterator<Item = &[u8]>) {
        let Some(first) = keys.next() else { return };
        let sampler = self.base_route().request_sampler();
        let rule = sampler.key_groups();
        let hash = placement_hash(first, rule);

        for key in keys {
            if placement_hash(key, rule) != hash {
                return sampler.record_across_groups(kind);
            }
        }

        let replica = self.shard(first).route().local_replica();
        sampler.record_within_group(kind, hash, replica.is_some_and(|it| it.is_leader()));
    }
}
