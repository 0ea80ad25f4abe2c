//! Compiles the parts of the top-level `proto/` that only a node needs: the private protocols
//! and the etcd API (tonic), the REST router and OpenAPI document (rest_over_grpc), and the descriptor
//! sets for reflection. `kvstore-client` generates the released public messages and services, and this
//! script generates their working modules (docs/internals/protobuf.md).

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost_types::FileDescriptorSet;
use rest_over_grpc::build::{DescriptorOptions, Generator, OpenApiInfo, ServiceDefinition};

use self::released::Record;
use self::working::Package;

#[path = "../../clients/rust/build/default_methods.rs"]
mod default_methods;
#[path = "../../clients/rust/build/erasure.rs"]
mod erasure;
#[path = "build/etcd_schema.rs"]
mod etcd_schema;
#[path = "build/forwarding.rs"]
mod forwarding;
#[path = "../../clients/rust/build/json.rs"]
mod json;
#[path = "build/openapi.rs"]
mod openapi;
#[path = "../../clients/rust/build/released.rs"]
mod released;
#[path = "build/routes.rs"]
mod routes;
#[path = "../../clients/rust/build/working.rs"]
mod working;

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

/// The protocol between nodes.
const PEER: &str = "kvstore/raft/v1/raft.proto";

/// The protocol for exporting traces.
const OTLP: &str = "opentelemetry/proto/collector/trace/v1/trace_service.proto";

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

    let record = Record::load();
    let public = compiler.file_descriptor_set();
    let mut rules = generate_public(&public, &record, &out_dir)?;
    rules += &generate_peer(&record, &out_dir)?;
    fs::write(out_dir.join("forwarding.rs"), forwarding::generate(&rules))?;

    tonic_prost_build::configure().bytes(".").compile_fds(parse(OTLP)?)?;
    generate_etcd(&record, &out_dir)?;

    generate_rest(&descriptors, &out_dir)?;
    for file in public.file.iter().filter(|file| PACKAGES.contains(&file.package())) {
        let rest_trait = out_dir.join(format!("{}.rest.rs", file.package()));
        default_methods::add(&rest_trait, file, &record, UNIMPLEMENTED)?;
    }

    let generated =
        PACKAGES.map(|package| fs::read_to_string(out_dir.join(format!("{package}.openapi.json"))));
    let generated = generated.into_iter().collect::<Result<Vec<_>, _>>()?;
    let document = openapi::complete(&generated, &public)?;
    fs::write(out_dir.join("openapi.json"), document)?;
    Ok(())
}

/// Parses a file that has no imports.
fn parse(file: &str) -> Result<FileDescriptorSet, protox::Error> {
    let mut compiler = protox::Compiler::new([PROTO])?;
    Ok(compiler.include_source_info(true).open_file(file)?.file_descriptor_set())
}

/// Generates the working modules of the public API, and returns their [`forwarding::rules`].
fn generate_public(
    current: &FileDescriptorSet,
    record: &Record,
    out_dir: &Path,
) -> Result<String, Box<dyn Error>> {
    let released = record.freeze(current);
    let directory = out_dir.join("working");
    let builder = json::derive_for_range(tonic_prost_build::configure())
        .bytes(".")
        .codec_path("crate::proto::codec::PublicCodec")
        .extern_path(".google.rpc", "::tonic_types");

    let mut rules = String::new();
    for (name, module) in PACKAGES.into_iter().zip(["v1", "admin"]) {
        let package = Package::compare(name, current, &released);
        let released_module = format!("crate::compat::proto::{module}");
        package.generate(builder.clone(), true, &released_module, &directory)?;
        rules += &forwarding::rules(&package, module);

        let copies = Vec::from_iter(package.copies);
        fs::write(directory.join(format!("{name}.serde.rs")), json::generate(current, &copies)?)?;
    }
    Ok(rules)
}

/// Generates both modules of the peer protocol, and returns their [`forwarding::rules`].
fn generate_peer(record: &Record, out_dir: &Path) -> Result<String, Box<dyn Error>> {
    let current = parse(PEER)?;
    let released = record.freeze(&current);
    let builder =
        tonic_prost_build::configure().bytes(".").codec_path("crate::proto::peer_codec::PeerCodec");
    record.mark_non_exhaustive(builder.clone(), &released).compile_fds(released.clone())?;

    let package = Package::compare("kvstore.raft.v1", &current, &released);
    package.generate(builder, true, "crate::compat::proto::raft", &out_dir.join("working"))?;
    Ok(forwarding::rules(&package, "raft"))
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
    Ok(())
}

/// Generates the released modules of the etcd API, and the working module of `etcdserverpb`.
fn generate_etcd(record: &Record, out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut compiler = protox::Compiler::new([PROTO])?;
    compiler.include_imports(true).include_source_info(true).open_files(ETCD)?;
    let descriptors = compiler.encode_file_descriptor_set();
    fs::write(out_dir.join("etcd_descriptors.bin"), &descriptors)?;
    fs::write(out_dir.join("etcd_schema.rs"), etcd_schema::generate(&compiler.descriptor_pool()))?;

    let current = compiler.file_descriptor_set();
    let released = record.freeze(&current);
    let builder =
        tonic_prost_build::configure().bytes(".").codec_path("crate::proto::codec::PublicCodec");
    builder.clone().compile_fds(released.clone())?;
    for file in released.file.iter().filter(|file| !file.service.is_empty()) {
        erasure::erase_unary_rpcs(&out_dir.join(format!("{}.rs", file.package())))?;
    }

    let package = Package::compare("etcdserverpb", &current, &released);
    let released_module = "crate::compat::proto::etcd::etcdserverpb";
    package.generate(builder, true, released_module, &out_dir.join("working"))
}
