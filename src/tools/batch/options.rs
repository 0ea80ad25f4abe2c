//! The options of `batch` that describe the input, and the combinations that they allow.

use clap::ValueEnum;
use kvstore_core::text::Encoding;

use super::template::KeyTemplate;
use crate::args::ttl;
use crate::error::{Error, Result};

/// The largest `--depth`.
pub(super) const MAP_DEPTH_MAX: u8 = 16;

/// An input format other than kvstore's own entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// JSON records, in an array or one after another; needs --key
    #[value(aliases = ["ndjson", "jsonl"])]
    Json,
    /// A table; needs --key
    #[value(alias = "tsv")]
    Csv,
    /// A JSON object that maps keys to documents
    Map,
    /// Output of `etcdctl get -w json`
    Etcd,
    /// Output of `consul kv export`
    Consul,
    /// Output of the Ruby tool `redis-dump`
    RedisDump,
    /// Input of `wrangler kv bulk put`, or output of `wrangler kv bulk get`
    Wrangler,
    /// JSON output of `mongoexport`
    Mongoexport,
    /// Output of `aws dynamodb scan`, or a DynamoDB JSON export to S3; needs --key
    Dynamodb,
    /// Output of `firestore-export`, which has the member __collections__
    Firestore,
    /// A table from `--output csv` or from the console
    KvstoreCsv,
}

/// How a repeated key is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Duplicates {
    /// Store nothing, and fail
    Fail,
    /// Keep the last value, and print a warning
    Last,
}

/// The form of the values in REST output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Values {
    /// JSON text in a string, which is the REST API's default
    Text,
    /// The documents themselves, as with ?values=json
    Json,
}

/// How CSV cells are recognized as numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Numbers {
    /// Numbers have a decimal point: 12.5
    Point,
    /// Numbers have a decimal comma: 12,5
    Comma,
    /// Store every cell as a string
    None,
}

#[derive(Debug, Default, clap::Args)]
pub(super) struct InputOptions {
    /// Field or column that holds each record's key, or a template such as 'user/{id}'
    #[arg(long, value_name = "FIELD", value_parser = KeyTemplate::parse)]
    pub(super) key: Option<KeyTemplate>,
    /// Store only this field or column instead of the whole record
    #[arg(long, value_name = "FIELD")]
    pub(super) value: Option<String>,
    /// Input format; with --key, JSON and CSV are detected
    #[arg(long, value_name = "FORMAT")]
    pub(super) from: Option<Format>,
    /// Read the JSON records from this array, such as data or hits.hits
    #[arg(long, value_name = "FIELD")]
    pub(super) records: Option<String>,
    /// With --from map, join this many levels of member names with / to form each key [default: 1]
    #[arg(long, value_name = "LEVELS", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAP_DEPTH_MAX)))]
    pub(super) depth: Option<u8>,
    /// Encoding of text without a byte order mark, such as windows-1252 [default: UTF-8]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
    /// Number format of CSV cells [default: point, unless a column is ambiguous]
    #[arg(long, value_name = "STYLE")]
    pub(super) numbers: Option<Numbers>,
    #[command(flatten)]
    pub(super) csv: CsvOptions,
    /// TTL for leased keys in a kvstore export, etcd keys whose lease is not in the input, and
    /// Consul keys with a session
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    pub(super) lease_ttl: Option<u32>,
    /// Accept an etcd export in which every value is empty, as it is with --keys-only
    #[arg(long)]
    pub(super) allow_empty_values: bool,
    /// Accept values whose member names are all JSON Pointers, as in the output of `scan --fields`
    #[arg(long)]
    pub(super) allow_projections: bool,
    /// Form of the values in REST output [default: detected]
    #[arg(long, value_name = "FORM")]
    pub(super) values: Option<Values>,
    /// What to do if the input repeats a key [default: fail with --key or --from, otherwise last]
    #[arg(long, value_name = "ACTION")]
    pub(super) duplicates: Option<Duplicates>,
    /// Report and skip invalid records, such as those without a key or above a size limit,
    /// instead of failing
    #[arg(long)]
    pub(super) skip_invalid: bool,
}

#[derive(Debug, Default, clap::Args)]
pub(super) struct CsvOptions {
    /// Store CSV columns that hold only true and false as booleans instead of strings
    #[arg(long)]
    pub(super) booleans: bool,
    /// Read CSV without a header row, and name its columns column1, column2 and so on
    #[arg(long)]
    pub(super) no_header: bool,
    /// Read CSV without a header row, and give its columns these names, such as id,name
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(super) columns: Vec<String>,
    /// CSV delimiter: a character, or `tab` [default: detected]
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
}

impl InputOptions {
    /// True if the input consists of kvstore's own entries.
    pub(super) fn is_native(&self) -> bool {
        self.key.is_none() && self.from.is_none()
    }

    pub(super) fn rejects_duplicates(&self) -> bool {
        self.duplicates.map_or(!self.is_native(), |action| action == Duplicates::Fail)
    }

    /// True if the whole input is checked before the first write.
    pub(super) fn checks_first(&self) -> bool {
        !self.is_native() || self.rejects_duplicates() || self.encoding.is_some()
    }

    /// Rejects options that do not apply to the format. This check is not in `cli::usage`, because
    /// it must run after the format has been detected.
    pub(super) fn validate(&self) -> Result<()> {
        use Format::{Consul, Csv, Dynamodb, Etcd, Json, KvstoreCsv, Map, Mongoexport};
        let is = |formats: &[Format]| self.from.is_some_and(|format| formats.contains(&format));
        if is(&[Json, Csv, Dynamodb]) && self.key.is_none() {
            let message = "JSON records, CSV and DynamoDB items need --key FIELD, or a template such as --key 'user/{id}'";
            return Err(Error::Usage(message.to_owned()));
        }

        let unused = [
            (
                self.value.is_some() && !is(&[Json, Csv, Mongoexport, Dynamodb]),
                "value",
                "JSON records and CSV with --key, mongoexport and DynamoDB",
            ),
            (self.records.is_some() && !is(&[Json]), "records", "JSON records with --key"),
            (self.depth.is_some() && !is(&[Map]), "depth", "--from map"),
            (self.numbers.is_some() && !is(&[Csv]), "numbers", "CSV with --key"),
            (
                self.lease_ttl.is_some() && !is(&[Etcd, Consul, KvstoreCsv]) && !self.is_native(),
                "lease-ttl",
                "kvstore's own exports, --from etcd and --from consul",
            ),
            (self.allow_empty_values && !is(&[Etcd]), "allow-empty-values", "--from etcd"),
            (
                self.values.is_some() && !self.is_native(),
                "values",
                "REST output, without --key and --from",
            ),
            (
                self.allow_projections && !self.is_native(),
                "allow-projections",
                "kvstore's own exports, without --key and --from",
            ),
            (self.csv.booleans && !is(&[Csv]), "booleans", "CSV with --key"),
            (self.csv.no_header && !is(&[Csv]), "no-header", "CSV with --key"),
            (!self.csv.columns.is_empty() && !is(&[Csv]), "columns", "CSV with --key"),
            (
                self.csv.delimiter.is_some() && !is(&[Csv, KvstoreCsv]),
                "delimiter",
                "CSV with --key or --from",
            ),
        ];
        match unused.into_iter().find(|(is_unused, ..)| *is_unused) {
            Some((_, name, scope)) => Err(Error::Usage(format!(
                "--{name} would have no effect: it applies only to {scope}"
            ))),
            None => Ok(()),
        }
    }
}

fn encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes()).ok_or(
        "expected an encoding such as utf-8, windows-1250, macintosh, shift_jis, gbk or euc-kr",
    )
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected `tab`, or one ASCII character other than a quote or a line break"),
    }
}
