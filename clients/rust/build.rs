//! Generates the messages and gRPC stubs of the public API. protox parses the files, so `protoc` is
//! not needed.

use std::error::Error;
use std::path::Path;

#[path = "build/default_methods.rs"]
mod default_methods;

const FILES: [&str; 2] = ["kvstore/v1/kv.proto", "kvstore/admin/v1/admin.proto"];

/// Admin messages that are `#[non_exhaustive]`, so that they can gain fields without breaking Rust
/// programs. List every new message here.
const EXTENSIBLE: [&str; 11] = [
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

fn main() -> Result<(), Box<dyn Error>> {
    // `proto` is a directory in a package, and a symbolic link in the repository. A checkout on
    // Windows and the container build lack the link.
    let directory = if Path::new("proto").is_dir() { "proto" } else { "../../proto" };
    println!("cargo:rerun-if-changed={directory}");

    let mut compiler = protox::Compiler::new([directory])?;
    compiler.include_imports(true).include_source_info(true).open_files(FILES)?;
    let builder = EXTENSIBLE.iter().fold(tonic_prost_build::configure(), |builder, name| {
        builder.message_attribute(format!(".kvstore.admin.v1.{name}"), "#[non_exhaustive]")
    });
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
        .build(&[".kvstore.v1", ".kvstore.admin.v1"])?;
    omit_empty_prefixes(&Path::new(&std::env::var("OUT_DIR")?).join("kvstore.v1.serde.rs"))
}

/// Makes the generated serializer in `file` omit an empty `RangeResponse.prefixes`, so that a range
/// without a delimiter stays readable for clients that reject unknown fields. pbjson can only emit
/// the default values of all fields or of none.
#[cfg(feature = "server")]
fn omit_empty_prefixes(file: &Path) -> Result<(), Box<dyn Error>> {
    const ALWAYS: &str = "if true {";
    const CHANGED: &str = "pbjson generated an unexpected serializer for RangeResponse";
    let mut code = std::fs::read_to_string(file)?;
    let start = code.find("impl serde::Serialize for RangeResponse {").ok_or(CHANGED)?;
    // The serializer first counts the fields and then writes them. `prefixes` is the last field.
    for end in ["serialize_struct(", "serialize_field(\"prefixes\""] {
        let end = start + code[start..].find(end).ok_or(CHANGED)?;
        let at = start + code[start..end].rfind(ALWAYS).ok_or(CHANGED)?;
        code.replace_range(at..at + ALWAYS.len(), "if !self.prefixes.is_empty() {");
    }
    Ok(std::fs::write(file, code)?)
}
