//! Creates, lists and drops secondary indexes.

use futures::future::join;
use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::cluster::{ClusterState, IndexCatalog, IndexDefinition, KeyGroups, KeyPattern};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_db::router::catalogs::shard_deadline;
use kvstore_db::router::{IndexProgress, Router};
use kvstore_net::proto::v1::{
    CreateIndexRequest, CreateIndexResponse, DropIndexRequest, DropIndexResponse, Index,
    ListIndexesRequest, ListIndexesResponse,
};

use super::changes;
use crate::Api;
use crate::call::Call;
use crate::kv::query::{may_read_prefix, may_read_some};
use crate::kv::validate;

impl Api {
    /// Creates an index, without waiting for its build.
    pub async fn create_index(
        &self,
        request: CreateIndexRequest,
        call: Call,
    ) -> Result<CreateIndexResponse> {
        let keys = if request.pattern.is_empty() { &request.prefix } else { &request.pattern };
        self.observed(Rpc::CreateIndex, call.subject(keys), async {
            let description = changes::of_fields(None, &request);
            let granted = self.begin_cluster_change(&call.caller, &request.name, &description);
            let router = self.router(granted.await?);
            let definition = self.index_definition(&request)?;

            let create = move |state: &mut ClusterState| state.create_index(&definition);
            let audit = |_: &_, _: &_, created| format!("{description}, created {created}");
            let (created, mut catalog) =
                self.change_catalog::<IndexCatalog>(router, &create, &audit, &call).await?;

            // The index exists, so a failure to read its progress must not fail the call.
            catalog.indexes.retain(|_, index| index.name() == request.name);
            let progress = router.indexes().index_progress(&catalog, call.deadline).await;
            let progress = progress.unwrap_or_default();

            let mut response = CreateIndexResponse::default();
            let entry = catalog.indexes.first_key_value();
            response.index = entry.map(|(id, index)| describe(index, progress.get(id), router));
            response.created = created;
            response.warning = KeyPattern::warning_for_prefix(&request.prefix).unwrap_or_default();
            Ok(response)
        })
        .await
    }

    /// Lists the indexes that the caller can query. The list is linearizable, because a client that
    /// waits for a build takes a missing index for a dropped one.
    pub async fn list_indexes(
        &self,
        _: ListIndexesRequest,
        call: Call,
    ) -> Result<ListIndexesResponse> {
        self.observed(Rpc::ListIndexes, call.subject(""), async {
            let router = self.router(allow(&call.caller, Permission::Known)?);
            let state = self.confirmed_state(call.deadline).await?;

            let mut catalog = state.indexes().clone();
            catalog.indexes.retain(|_, index| is_visible(index, &call.caller));

            let measured = measurable(&state, &call.caller);
            let members: Vec<_> = state.members.keys().cloned().collect();
            let deadline = shard_deadline(call.deadline);
            let progress = router.indexes().index_progress(&catalog, call.deadline);
            let statistics = router.indexes().index_statistics(&measured, &members, deadline);
            let (progress, statistics) = join(progress, statistics).await;
            let progress = progress?;

            let mut response = ListIndexesResponse::default();
            for (id, definition) in &catalog.indexes {
                let mut index = describe(definition, progress.get(id), router);
                if !may_read_prefix(&call.caller, definition.prefix().as_bytes()) {
                    index.documents_backfilled = 0;
                }
                if let Some(statistics) = statistics.get(id) {
                    index.size_bytes = statistics.bytes;
                    index.reads = statistics.reads;
                    index.last_read_ms = statistics.last_read_ms;
                }
                response.indexes.push(index);
            }
            response.indexes.sort_unstable_by(|left, right| left.name.cmp(&right.name));
            Ok(call.memory.hold(response))
        })
        .await
    }

    /// Drops an index, or cancels its build.
    pub async fn drop_index(
        &self,
        request: DropIndexRequest,
        call: Call,
    ) -> Result<DropIndexResponse> {
        self.observed(Rpc::DropIndex, call.subject(""), async {
            let name = request.name;
            let router = self.router(self.begin_cluster_change(&call.caller, &name, "").await?);
            if name.is_empty() {
                let message = "name is empty; name the index to drop";
                return Err(Error::new(Reason::InvalidRequest, message).with("field", "name"));
            }

            let remove = move |state: &mut ClusterState| Ok(state.drop_index(&name));
            let audit = |_: &_, _: &_, dropped| format!("dropped {dropped}");
            let (dropped, _) =
                self.change_catalog::<IndexCatalog>(router, &remove, &audit, &call).await?;

            let response = DropIndexResponse { dropped };
            Ok(response)
        })
        .await
    }

    fn index_definition(&self, request: &CreateIndexRequest) -> Result<IndexDefinition> {
        validate::bound(&request.prefix, "prefix", self.limits())?;
        validate::bound(&request.pattern, "pattern", self.limits())?;

        let definition = if request.pattern.is_empty() {
            let partition = partition(request.segments, &request.delimiter)?;
            IndexDefinition::new(&request.name, &request.prefix, &request.fields, partition)
        } else {
            IndexDefinition::with_pattern(&request.name, pattern(request)?, &request.fields)
        };
        definition.map_err(|why| Error::new(Reason::InvalidRequest, why))
    }
}

/// Validates the `pattern` and `delimiter` of an index.
fn pattern(request: &CreateIndexRequest) -> Result<KeyPattern> {
    let pattern = if request.prefix.is_empty() && request.segments == 0 {
        KeyPattern::new(&request.pattern, &request.delimiter)
    } else {
        Err("pattern cannot be combined with prefix or segments, because it implies both"
            .to_owned())
    };
    pattern.map_err(|why| Error::new(Reason::InvalidRequest, why).with("field", "pattern"))
}

/// True if `index` covers a key that `caller` may read.
fn is_visible(index: &IndexDefinition, caller: &Caller) -> bool {
    match (index.pattern(), caller.rights()) {
        (Some(pattern), Some(rights)) => {
            rights.read.prefixes().iter().any(|own| pattern.overlaps_prefix(own.as_bytes()))
        }
        _ => may_read_some(caller, index.prefix()),
    }
}

/// Validates the `segments` and `delimiter` of an index.
fn partition(segments: u32, delimiter: &str) -> Result<Option<KeyGroups>> {
    let invalid = |field, message| Error::new(Reason::InvalidRequest, message).with("field", field);
    let most = KeyGroups::SEGMENTS_MAX;

    if segments == 0 && delimiter.is_empty() {
        return Ok(None);
    }
    if !(1..=most.into()).contains(&segments) {
        let message = format!("segments is {segments}; a partitioned index needs 1 to {most}");
        return Err(invalid("segments", message));
    }

    let delimiter = if delimiter.is_empty() { "/" } else { delimiter };
    KeyGroups::new(delimiter, segments).map(Some).map_err(|_| {
        invalid("delimiter", "delimiter must be one ASCII punctuation character".to_owned())
    })
}

/// Returns the ids of the indexes whose size and use the cluster can report to `caller`. The totals
/// of a shared index would reveal the data and the activity of other users.
fn measurable(state: &ClusterState, caller: &Caller) -> Vec<u64> {
    let indexes = state.indexes().indexes.iter();
    let readable = indexes.filter(|(_, index)| may_read_prefix(caller, index.prefix().as_bytes()));
    readable.map(|(id, _)| *id).collect()
}

/// Describes an index. Without `progress`, all shards count as unavailable.
fn describe(
    definition: &IndexDefinition,
    progress: Option<&IndexProgress>,
    router: &Router,
) -> Index {
    let mut index = Index::default();
    definition.name().clone_into(&mut index.name);
    definition.prefix().clone_into(&mut index.prefix);
    index.pattern = definition.pattern().map_or_default(ToString::to_string);
    index.fields = definition.expressions().iter().map(ToString::to_string).collect();
    if let Some(partition) = definition.partition() {
        index.segments = partition.segments.into();
        index.delimiter = partition.delimiter.into();
    }

    let Some(progress) = progress else {
        index.shards = u32::try_from(router.shards().len()).unwrap_or(u32::MAX);
        index.shards_unavailable = index.shards;
        return index;
    };
    index.ready = progress.shards > 0 && progress.ready == progress.shards;
    index.shards = progress.shards;
    index.shards_ready = progress.ready;
    index.shards_unavailable = progress.unavailable;
    index.documents_backfilled = progress.documents;
    index
}
