//! Generates the messages and gRPC stubs of the public API: the released modules, and the client's
//! private working modules. protox parses the files, so `protoc` is not needed.
//!
//! The build script of `kvstore-internal-net` uses the modules in `build/` too.

use std::error::Error;
use std::path::{Path, PathBuf};

use self::released::Record;
use self::working::Package;

#[path = "build/default_methods.rs"]
mod default_methods;
#[path = "build/erasure.rs"]
mod erasure;
#[cfg(feature = "server")]
#[path = "build/json.rs"]
mod json;
#[path = "build/released.rs"]
mod released;
#[path = "build/working.rs"]
mod working;

const FILES: [&str; 2] = ["kvstore/v1/kv.proto", "kvstore/admin/v1/admin.proto"];

/// The packages, each with its released module.
const PACKAGES: [(&str, &str); 2] =
    [("kvstore.v1", "crate::proto::v1"), ("kvstore.admin.v1", "crate::proto::admin")];

/// The body of a default method in a gRPC trait.
const UNIMPLEMENTED: &str =
    r#"Err(tonic::Status::unimplemented("this method is not implemented"))"#;

fn main() -> Result<(), Box<dyn Error>> {
    // `proto` is a directory in a package, and a symbolic link in the repository. A checkout on
    // Windows and the container build lack the link.
    let directory = if Path::new("proto").is_dir() { "proto" } else { "../../proto" };
    println!("cargo:rerun-if-changed={directory}");
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);

    let mut compiler = protox::Compiler::new([directory])?;
    compiler.include_imports(true).include_source_info(true).open_files(FILES)?;
    let current = compiler.file_descriptor_set();
    let record = Record::load();
    let released = record.freeze(&current);

    let builder = record.mark_non_exhaustive(configure(), &released);
    #[cfg(feature = "server")]
    let builder = json::derive_for_range(builder);
    builder.build_server(cfg!(feature = "server")).compile_fds(released.clone())?;

    for (name, module) in PACKAGES {
        let package = Package::compare(name, &current, &released);
        package.generate(configure(), false, module, &out_dir.join("working"))?;

        let file = out_dir.join(format!("{name}.rs"));
        erasure::erase_unary_rpcs(&file)?;
        default_methods::add(&file, package.released, &record, UNIMPLEMENTED)?;
        #[cfg(feature = "server")]
        std::fs::write(
            file.with_extension("serde.rs"),
            json::generate(&released, &[format!(".{name}")])?,
        )?;
    }
    Ok(())
}

fn configure() -> tonic_prost_build::Builder {
    tonic_prost_build::configure()
        .build_transport(cfg!(feature = "server"))
        .bytes(".")
        .codec_path("crate::proto::codec::PublicCodec")
        .extern_path(".google.rpc", "::tonic_types")
}
