//! Generates the messages and gRPC stubs of the public API. protox parses the files, so `protoc` is
//! not needed.

use std::error::Error;
use std::path::Path;

#[path = "build/default_methods.rs"]
mod default_methods;

const FILES: [&str; 2] = ["kvstore/v1/kv.proto", "kvstore/admin/v1/admin.proto"];

/// Admin messages that are `#[non_exhaustive]`, so that they can gain fields without breaking Rust
/// programs. List every new message here.
const EXTENSIBLE: &[&str] = &[
    "GetClusterHealthRequest",
    "GetClusterHealthResponse",
    "CordonNodeRequest",
    "CordonNodeResponse",
    "UncordonNodeRequest",
    "UncordonNodeResponse",
    "CancelSplitRequest",
    "CancelSplitResponse",
    "RevokeLeasesRequest",
    "RevokeLeasesResponse",
    "NodeHealth",
    "PeerLink",
    "ContinuousBackup",
    "GetContinuousBackupRequest",
    "GetContinuousBackupResponse",
    "RestorableWindow",
    "SetContinuousBackupRequest",
    "SetContinuousBackupResponse",
    "ListEventsRequest",
    "ListEventsResponse",
    "ClusterEvent",
    "RecordRestoreRequest",
    "RecordRestoreResponse",
    "PendingSplit",
    "PostponeSplitRequest",
    "PostponeSplitResponse",
    "PredictSplitRequest",
    "PredictSplitResponse",
    "PredictedShard",
    "GetEtcdModeRequest",
    "GetEtcdModeResponse",
    "LoadEtcdRowsRequest",
    "LoadedEtcdRow",
    "LoadEtcdRowsResponse",
    "VerifyMigrationRequest",
    "VerifyMigrationResponse",
    "EndMigrationRequest",
    "EndMigrationResponse",
];

/// Like [`EXTENSIBLE`], for the messages of `kvstore.v1`.
const EXTENSIBLE_V1: &[&str] = &[
    "MembershipTest",
    "QueryRequest",
    "QueryResponse",
    "QueryPlan",
    "CreateIndexRequest",
    "CreateIndexResponse",
    "Index",
    "ListIndexesRequest",
    "ListIndexesResponse",
    "DropIndexRequest",
    "DropIndexResponse",
];

/// The methods that release 0.3.0 added to `AdminService`.
const ADDED_ADMIN_METHODS: &[&str] = &[
    "get_metrics_history",
    "inspect_node",
    "get_node_config",
    "list_cluster_slow",
    "split_cluster",
    "start_check",
    "get_check",
    "list_backups",
    "start_backup",
    "verify_backup_file",
    "load_request_ids",
    "restore_metadata",
];

const RANGE_RESPONSE: &str = ".kvstore.v1.RangeResponse";

fn main() -> Result<(), Box<dyn Error>> {
    // `proto` is a directory in a package, and a symbolic link in the repository. A checkout on
    // Windows and the container build lack the link.
    let directory = if Path::new("proto").is_dir() { "proto" } else { "../../proto" };
    println!("cargo:rerun-if-changed={directory}");

    let mut compiler = protox::Compiler::new([directory])?;
    compiler.include_imports(true).include_source_info(true).open_files(FILES)?;
    let builder = mark_extensible(tonic_prost_build::configure());
    let builder = if cfg!(feature = "server") { derive_range_json(builder) } else { builder };
    builder
        .build_server(cfg!(feature = "server"))
        .build_transport(cfg!(feature = "server"))
        .bytes(".")
        .codec_path("crate::proto::codec::PublicCodec")
        .extern_path(".google.rpc", "::tonic_types")
        .compile_fds(compiler.file_descriptor_set())?;

    if cfg!(feature = "server") {
        let out_dir = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
        let body = r#"Err(tonic::Status::unimplemented("this method is not implemented"))"#;
        default_methods::add(&out_dir.join("kvstore.v1.rs"), default_methods::KV_SERVICE, body)?;
        default_methods::add(&out_dir.join("kvstore.admin.v1.rs"), ADDED_ADMIN_METHODS, body)?;
    }
    #[cfg(feature = "server")]
    generate_json(&compiler.encode_file_descriptor_set())?;
    Ok(())
}

/// Marks the messages and oneofs that may grow as `#[non_exhaustive]`.
fn mark_extensible(builder: tonic_prost_build::Builder) -> tonic_prost_build::Builder {
    let attribute = "#[non_exhaustive]";
    let admin = EXTENSIBLE.iter().map(|name| format!(".kvstore.admin.v1.{name}"));
    let v1 = EXTENSIBLE_V1.iter().map(|name| format!(".kvstore.v1.{name}"));

    let builder = builder.enum_attribute(".kvstore.v1.MembershipTest.test", attribute);
    admin.chain(v1).fold(builder, |builder, path| builder.message_attribute(path, attribute))
}

/// Generates proto3 JSON for the messages, which the REST API uses.
#[cfg(feature = "server")]
fn generate_json(descriptors: &[u8]) -> Result<(), Box<dyn Error>> {
    pbjson_build::Builder::new()
        .register_descriptors(descriptors)?
        // Emit fields that have their default value, because responses would otherwise omit
        // `{"deleted": false}` and `"items": []`. Unknown fields in requests are still errors.
        .emit_fields()
        // Sessions are not exposed over REST, and google.protobuf.Any has no JSON form here.
        .exclude([".kvstore.v1.SessionRequest", ".kvstore.v1.SessionResponse"])
        .exclude([RANGE_RESPONSE])
        .build(&[".kvstore.v1", ".kvstore.admin.v1"])?;
    Ok(())
}

/// Derives the JSON form of `RangeResponse` with serde, because pbjson emits the default values of
/// all fields or of none. Omitting an empty `prefixes` keeps a range without a delimiter readable for
/// clients that reject unknown fields.
fn derive_range_json(builder: tonic_prost_build::Builder) -> tonic_prost_build::Builder {
    let derive = r#"#[derive(serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields, rename_all = "camelCase")]"#;
    let fields = [
        ("next_page_token", r#"alias = "next_page_token""#),
        ("watch_token", r#"alias = "watch_token", skip_serializing_if = "Option::is_none""#),
        ("prefixes", r#"skip_serializing_if = "Vec::is_empty""#),
    ];

    let builder = builder.message_attribute(RANGE_RESPONSE, derive);
    fields.iter().fold(builder, |builder, (name, options)| {
        builder.field_attribute(format!("{RANGE_RESPONSE}.{name}"), format!("#[serde({options})]"))
    })
}
