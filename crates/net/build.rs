//! Compiles the top-level `proto/` into Rust: messages and gRPC traits (tonic), proto3 JSON
//! (pbjson), the REST router and OpenAPI document (rest_over_grpc), and the descriptor set for
//! reflection. protox parses the files, so `protoc` is not needed.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

#[path = "build/openapi.rs"]
mod openapi;

const PROTO: &str = "../../proto";

/// Public proto files, which reflection, REST and the clients expose. The last file defines the
/// error details, which tools look up by name to display them.
const PUBLIC: [&str; 3] =
    ["kvstore/v1/kv.proto", "kvstore/admin/v1/admin.proto", "google/rpc/error_details.proto"];

/// The packages that have REST routes.
const PACKAGES: [&str; 2] = ["kvstore.v1", "kvstore.admin.v1"];

/// Protocols used only between nodes and for exporting traces, each with its gRPC codec.
const PRIVATE: [(&str, &str); 2] = [
    ("kvstore/raft/v1/raft.proto", "crate::proto::peer_codec::PeerCodec"),
    ("opentelemetry/proto/collector/trace/v1/trace_service.proto", "tonic_prost::ProstCodec"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PROTO}");
    println!("cargo:rerun-if-changed=build");

    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    let mut compiler = protox::Compiler::new([PROTO])?;
    compiler.include_imports(true).include_source_info(true).open_files(PUBLIC)?;
    // The encoded form keeps the google.api.http options, which prost's decoded form loses.
    let descriptors = compiler.encode_file_descriptor_set();
    fs::write(out_dir.join("descriptors.bin"), &descriptors)?;

    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::proto::codec::PublicCodec")
        .extern_path(".google.rpc", "::tonic_types")
        .compile_well_known_types(true)
        .extern_path(".google.protobuf", "::pbjson_types")
        .compile_fds(compiler.file_descriptor_set())?;

    for (file, codec) in PRIVATE {
        let mut private = protox::Compiler::new([PROTO])?;
        private.include_source_info(true).open_file(file)?;
        let builder = tonic_prost_build::configure().bytes(".").codec_path(codec);
        builder.compile_fds(private.file_descriptor_set())?;
    }

    pbjson_build::Builder::new()
        .register_descriptors(&descriptors)?
        // Emit fields that have their default value, because responses would otherwise omit
        // `{"deleted": false}` and `"items": []`. Unknown fields in requests are still errors.
        .emit_fields()
        // Sessions are not exposed over REST, and google.protobuf.Any has no JSON form here.
        .exclude([".kvstore.v1.SessionRequest", ".kvstore.v1.SessionResponse"])
        .build(&PACKAGES.map(|package| format!(".{package}")))?;
    omit_empty_prefixes(&out_dir.join("kvstore.v1.serde.rs"))?;

    let options = rest_over_grpc::build::DescriptorOptions::new();
    let info = rest_over_grpc::build::OpenApiInfo::new("kvstore", "v1");
    let mut generator = rest_over_grpc::build::Generator::builder()
        .emit_tonic_bridge(false)
        .emit_openapi_spec(Some(info))
        .build();
    generator.add_all(rest_over_grpc::build::ServiceDefinition::from_fds(&descriptors, &options)?);
    generator.write(&out_dir)?;

    let generated =
        PACKAGES.map(|package| fs::read_to_string(out_dir.join(format!("{package}.openapi.json"))));
    let generated = generated.into_iter().collect::<Result<Vec<_>, _>>()?;
    let document = openapi::complete(&generated, &compiler.file_descriptor_set())?;
    fs::write(out_dir.join("openapi.json"), document)?;
    Ok(())
}

/// Makes the generated serializer in `file` omit an empty `RangeResponse.prefixes`, so that a range
/// without a delimiter stays readable for clients that reject unknown fields. pbjson can only emit
/// the default values of all fields or of none.
fn omit_empty_prefixes(file: &Path) -> Result<(), Box<dyn Error>> {
    const ALWAYS: &str = "if true {";
    const CHANGED: &str = "pbjson generated an unexpected serializer for RangeResponse";
    let mut code = fs::read_to_string(file)?;
    let start = code.find("impl serde::Serialize for RangeResponse {").ok_or(CHANGED)?;
    // The serializer first counts the fields and then writes them. `prefixes` is the last field.
    for end in ["serialize_struct(", "serialize_field(\"prefixes\""] {
        let end = start + code[start..].find(end).ok_or(CHANGED)?;
        let at = start + code[start..end].rfind(ALWAYS).ok_or(CHANGED)?;
        code.replace_range(at..at + ALWAYS.len(), "if !self.prefixes.is_empty() {");
    }
    Ok(fs::write(file, code)?)
}
