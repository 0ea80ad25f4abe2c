//! Shows what a resharding would change: its effects, the shard sizes and the disk needs.

use kvstore_core::cluster::ShardLayout;
use kvstore_net::proto::admin::{PredictSplitResponse, SplitDiskSpace};
use kvstore_tools::output::size;
use serde_json::{Value, json};

use crate::admin::mark_estimate;

/// Returns the value of the field `prediction`.
pub(super) fn to_json(prediction: &PredictSplitResponse) -> Value {
    let shards = prediction.shards.iter().map(|it| json!({ "keys": it.keys, "bytes": it.bytes }));
    let disks = prediction.disks.iter().map(|disk| {
        json!({
            "node": disk.node,
            "neededBytes": disk.needed_bytes,
            "spareBytes": disk.spare_bytes,
            "sufficient": disk.sufficient,
        })
    });

    json!({
        "shards": shards.collect::<Vec<_>>(),
        "exact": prediction.exact,
        "warning": prediction.warning,
        "disks": disks.collect::<Vec<_>>(),
        "obstacle": prediction.obstacle,
    })
}

/// Returns the text of the dry run and of the confirmation prompt.
pub(super) fn describe(layout: ShardLayout, prediction: Option<&PredictSplitResponse>) -> String {
    let mut lines = vec![format!("the cluster would have {layout}:")];
    lines.extend(layout.split_effects().map(|effect| format!("- {effect}")));

    if let Some(prediction) = prediction {
        lines.extend(shard_table(prediction));
        lines.extend(disk_table(&prediction.disks));
    }
    lines.join("\n")
}

fn shard_table(prediction: &PredictSplitResponse) -> Vec<String> {
    let total = prediction.shards.iter().map(|shard| shard.keys).sum::<u64>().max(1);
    let mut lines =
        vec![format!("\n{:<5}  {:>12}  {:>5}  {:>11}", "SHARD", "KEYS", "SHARE", "DATA")];
    for (number, shard) in prediction.shards.iter().enumerate() {
        let keys = mark_estimate(shard.keys, prediction.exact);
        let percent = (100 * shard.keys + total / 2) / total;
        let data = mark_estimate(size(shard.bytes), prediction.exact);
        lines.push(format!("{number:<5}  {keys:>12}  {percent:>3} %  {data:>11}"));
    }

    if !prediction.exact {
        lines.push("~ marks an estimate from a sample of the keys".to_owned());
    }
    if !prediction.warning.is_empty() {
        lines.push(format!("warning: {}", prediction.warning));
    }
    lines
}

fn disk_table(disks: &[SplitDiskSpace]) -> Vec<String> {
    let Some(longest) = disks.iter().map(|disk| disk.node.len()).max() else { return Vec::new() };
    let width = longest.max("NODE".len());

    let mut lines = vec![format!("\n{:<width$}  DISK NEEDED    AVAILABLE  ENOUGH", "NODE")];
    for disk in disks {
        let needed = size(disk.needed_bytes);
        let spare = disk.spare_bytes.map_or_else(|| "unknown".to_owned(), size);
        let enough = if disk.sufficient { "yes" } else { "no" };
        lines.push(format!("{:<width$}  {needed:>11}  {spare:>11}  {enough}", disk.node));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_needs_are_shown_only_if_the_server_reports_them() {
        let layout = ShardLayout::ungrouped(2);
        let mut prediction = PredictSplitResponse::default();
        assert!(!describe(layout, Some(&prediction)).contains("NODE"));

        let disk =
            SplitDiskSpace { node: "n1".to_owned(), needed_bytes: 3 << 20, ..Default::default() };
        prediction.disks.push(disk);
        let text = describe(layout, Some(&prediction));
        assert!(text.ends_with("3.0 MiB      unknown  no"), "{text}");
    }
}
