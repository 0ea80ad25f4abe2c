//! Compiles the parts of the top-level `proto/` that only a node needs: the private protocols
//! and the etcd API (tonic), the REST router and OpenAPI document (rest_over_grpc), and the descriptor
//! sets for reflection. `kvstore-client` generates the public messages and services.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use rest_over_grpc::build::{DescriptorOptions, Generator, OpenApiInfo, ServiceDefinition};

#[path = "../../clients/rust/build/default_methods.rs"]
mod default_methods;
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

/// The services of the generated REST router. Its constructor was released with one argument for
/// each service, so later services cannot be added. A node's own REST transport serves all of them.
const TRANSCODED: [&str; 2] = ["KvService", "AdminService"];

/// Protocols used only between nodes and for exporting traces, each with its gRPC codec.
const PRIVATE: [(&str, &str); 2] = [
    ("kvstore/raft/v1/raft.proto", "crate::proto::peer_codec::PeerCodec"),
    ("opentelemetry/proto/collector/trace/v1/trace_service.proto", "tonic_prost::ProstCodec"),
];

/// The etcd v3 API.
const ETCD: [&str; 3] = ["etcd/rpc.proto", "etcd/lock.proto", "etcd/election.proto"];

/// The body of a default method in a REST trait.
const UNIMPLEMENTED: &str = r#"
    use ::rest_over_grpc::handling::{Code, Status};
    ::core::future::ready(Err(Status::new(Code::Unimplemented, "this method is not implemented")))
"#;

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

    for (file, codec) in PRIVATE {
        let mut private = protox::Compiler::new([PROTO])?;
        private.include_source_info(true).open_file(file)?;
        let builder = tonic_prost_build::configure().bytes(".").codec_path(codec);
        builder.compile_fds(private.file_descriptor_set())?;
    }

    generate_etcd(&out_dir)?;

    generate_rest(&descriptors, &out_dir)?;

    let generated =
        PACKAGES.map(|package| fs::read_to_string(out_dir.join(format!("{package}.openapi.json"))));
    let generated = generated.into_iter().collect::<Result<Vec<_>, _>>()?;
    let document = openapi::complete(&generated, &compiler.file_descriptor_set())?;
    fs::write(out_dir.join("openapi.json"), document)?;
    Ok(())
}

/// Generates an OpenAPI document for each package, and the REST router of [`TRANSCODED`].
fn generate_rest(descriptors: &[u8], out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let services = || ServiceDefinition::from_fds(descriptors, &DescriptorOptions::new());
    let builder = || Generator::builder().emit_tonic_bridge(false);

    let info = OpenApiInfo::new("kvstore", "v1");
    builder().emit_openapi_spec(Some(info)).build().add_all(services()?).write(out_dir)?;

    // The generator always writes Rust code too, which this second run replaces.
    let transcoded = services()?.into_iter().filter(|it| TRANSCODED.contains(&it.trait_name()));
    builder().emit_openapi_spec(None).build().add_all(transcoded).write(out_dir)?;

    let rest_trait = out_dir.join("kvstore.v1.rest.rs");
    default_methods::add(&rest_trait, default_methods::KV_SERVICE, UNIMPLEMENTED)
}

/// Generates the messages and services of the etcd API.
fn generate_etcd(out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut compiler = protox::Compiler::new([PROTO])?;
    compiler.include_imports(true).include_source_info(true).open_files(ETCD)?;
    let descriptors = compiler.encode_file_descriptor_set();
    fs::write(out_dir.join("etcd_descriptors.bin"), &descriptors)?;
    fs::write(out_dir.join("etcd_schema.rs"), etcd_schema::generate(&compiler.descriptor_pool()))?;

    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::proto::codec::PublicCodec")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
