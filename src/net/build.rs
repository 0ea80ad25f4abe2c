//! Compiles the parts of the top-level `proto/` that only a node needs: the private protocols and the
//! etcd API (tonic), the REST routes, the OpenAPI document (rest_over_grpc), and the descriptor sets for
//! reflection. `kvstore-client` generates the public messages and services.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost_types::FileDescriptorSet;
use rest_over_grpc::build::{DescriptorOptions, Generator, OpenApiInfo, ServiceDefinition};

#[path = "../../clients/rust/build/erasure.rs"]
mod erasure;
#[path = "build/etcd_schema.rs"]
mod etcd_schema;
#[path = "build/openapi.rs"]
mod openapi;
#[path = "build/routes.rs"]
mod routes;

const PROTO: &str = "../../proto";

/// Public proto files, which reflection, REST and the clients expose. The last file defines the
/// error details, which tools look up by name to display them.
const PUBLIC: [&str; 3] =
    ["kvstore/v1/kv.proto", "kvstore/admin/v1/admin.proto", "google/rpc/error_details.proto"];

/// The packages that have REST routes.
const PACKAGES: [&str; 2] = ["kvstore.v1", "kvstore.admin.v1"];

/// The protocol between nodes.
const PEER: &str = "kvstore/raft/v1/raft.proto";

/// The protocol for exporting traces.
const OTLP: &str = "opentelemetry/proto/collector/trace/v1/trace_service.proto";

/// The etcd v3 API.
const ETCD: [&str; 3] = ["etcd/rpc.proto", "etcd/lock.proto", "etcd/election.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PROTO}");
    println!("cargo:rerun-if-changed=build");

    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    let mut compiler = protox::Compiler::new([PROTO])?;
    compiler.include_imports(true).include_source_info(true).open_files(PUBLIC)?;
    // The encoded form keeps the google.api.http options, which prost's decoded form loses.
    let descriptors = compiler.encode_file_descriptor_set();
    fs::write(out_dir.join("descriptors.bin"), &descriptors)?;
    fs::write(out_dir.join("routes.rs"), routes::generate(&compiler.descriptor_pool()))?;

    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::proto::peer_codec::PeerCodec")
        .compile_fds(parse(PEER)?)?;
    tonic_prost_build::configure().bytes(".").compile_fds(parse(OTLP)?)?;
    generate_etcd(&out_dir)?;

    generate_openapi(&descriptors, &out_dir)?;
    let generated =
        PACKAGES.map(|package| fs::read_to_string(out_dir.join(format!("{package}.openapi.json"))));
    let generated = generated.into_iter().collect::<Result<Vec<_>, _>>()?;
    let document = openapi::complete(&generated, &compiler.file_descriptor_set())?;
    fs::write(out_dir.join("openapi.json"), document)?;
    Ok(())
}

/// Parses a file that has no imports.
fn parse(file: &str) -> Result<FileDescriptorSet, protox::Error> {
    let mut compiler = protox::Compiler::new([PROTO])?;
    Ok(compiler.include_source_info(true).open_file(file)?.file_descriptor_set())
}

/// Generates an OpenAPI document for each package. The generator also writes Rust code, which is unused.
fn generate_openapi(descriptors: &[u8], out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let services = ServiceDefinition::from_fds(descriptors, &DescriptorOptions::new())?;
    let info = OpenApiInfo::new("kvstore", "v1");
    let builder = Generator::builder().emit_tonic_bridge(false).emit_openapi_spec(Some(info));
    builder.build().add_all(services).write(out_dir)?;
    Ok(())
}

/// Generates the modules of the etcd API.
fn generate_etcd(out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut compiler = protox::Compiler::new([PROTO])?;
    compiler.include_imports(true).include_source_info(true).open_files(ETCD)?;
    let descriptors = compiler.encode_file_descriptor_set();
    fs::write(out_dir.join("etcd_descriptors.bin"), &descriptors)?;
    fs::write(out_dir.join("etcd_schema.rs"), etcd_schema::generate(&compiler.descriptor_pool()))?;

    let files = compiler.file_descriptor_set();
    let builder =
        tonic_prost_build::configure().bytes(".").codec_path("crate::proto::codec::PublicCodec");
    builder.compile_fds(files.clone())?;
    for file in files.file.iter().filter(|file| !file.service.is_empty()) {
        erasure::erase_unary_rpcs(&out_dir.join(format!("{}.rs", file.package())))?;
    }
    Ok(())
}
