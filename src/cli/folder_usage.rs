//! `usage`: lists the keys and bytes below a prefix by folder, like `du`.

use kvstore_net::proto::v1::{FolderUsage, GetUsageRequest, GetUsageResponse};
use kvstore_tools::error::Result;
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{Output, size};
use serde_json::{Value, json};

use super::admin::{InspectArgs, mark_estimate, row};

pub(super) const HELP: &str =
    "SIZE is that of the keys and their current values, in one replica and before compression.
A leading ~ marks an estimate. Needs the permission to read all keys with the prefix.";

/// `kvstore usage`.
#[derive(clap::Args)]
pub(super) struct Usage {
    /// Measure the keys with this prefix, such as tenants/ [default: all keys]
    prefix: Option<String>,
    /// Punctuation character that ends a folder's name
    #[arg(long, value_name = "CHARACTER", default_value_t = '/')]
    delimiter: char,
    /// Maximum number of folders to list
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    #[command(flatten)]
    pub(super) look: InspectArgs,
}

impl Usage {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request = GetUsageRequest {
            prefix: self.prefix.unwrap_or_default(),
            delimiter: self.delimiter.to_string(),
            limit: Some(self.limit),
        };
        let usage = self.look.connection.client().get_usage(request).await?;

        if !self.look.form.is_json() {
            return output.table(&table(&usage, output.notation));
        }
        output.json(&json!({
            "total": usage.total.as_ref().map(to_json),
            "folders": usage.folders.iter().map(to_json).collect::<Vec<_>>(),
            "direct": usage.direct.as_ref().map(to_json),
            "other": usage.other.as_ref().map(to_json),
        }))
    }
}

pub(super) fn to_json(folder: &FolderUsage) -> Value {
    json!({
        "prefix": folder.prefix,
        "keys": folder.keys,
        "bytes": folder.bytes,
        "estimated": folder.estimated,
    })
}

fn table(usage: &GetUsageResponse, notation: Notation) -> Vec<Vec<String>> {
    let total_bytes = usage.total.as_ref().map_or(0, |total| total.bytes).max(1);
    let describe = |part: &FolderUsage, name: &str| {
        let percent = part.bytes.saturating_mul(100).saturating_add(total_bytes / 2) / total_bytes;
        row([
            &mark_estimate(size(part.bytes), !part.estimated),
            &format!("{percent} %"),
            &mark_estimate(part.keys, !part.estimated),
            &notation.key(name),
        ])
    };

    let mut rows = vec![row(["SIZE", "SHARE", "KEYS", "FOLDER"])];
    rows.extend(usage.folders.iter().map(|folder| describe(folder, &folder.prefix)));
    rows.extend(
        usage.direct.iter().filter(|it| it.keys > 0).map(|it| describe(it, "(in no folder)")),
    );
    rows.extend(usage.other.iter().map(|other| describe(other, "(other)")));
    rows.extend(usage.total.iter().map(|total| describe(total, "(total)")));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_are_marked_and_names_stay_on_one_line() {
        let folder =
            FolderUsage { prefix: "a\n/".to_owned(), keys: 7, bytes: 3 << 19, estimated: true };
        let mut usage = GetUsageResponse { total: Some(folder.clone()), ..Default::default() };
        usage.folders.push(folder);

        let rows = table(&usage, Notation::Native);
        assert_eq!(rows[2], ["~1.5 MiB", "100 %", "~7", "(total)"]);
        assert!(!rows[1][3].contains('\n'), "{rows:?}");
    }
}
