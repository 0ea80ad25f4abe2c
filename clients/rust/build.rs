//! Generates the messages and gRPC stubs of the public API. protox parses the files, so `protoc` is not
//! needed.

use std::error::Error;
use std::path::{Path, PathBuf};

#[path = "build/erasure.rs"]
mod erasure;
#[cfg(feature = "server")]
#[path = "build/json.rs"]
mod json;
#[path = "build/methods.rs"]
mod methods;

const FILES: [&str; 2] = ["kvstore/v1/kv.proto", "kvstore/admin/v1/admin.proto"];

const PACKAGES: [&str; 2] = ["kvstore.v1", "kvstore.admin.v1"];

fn main() -> Result<(), Box<dyn Error>> {
    // `proto` is a directory in a package, and a symbolic link in the repository. A checkout on
    // Windows and the container build lack the link.
    let directory = if Path::new("proto").is_dir() { "proto" } else { "../../proto" };
    println!("cargo:rerun-if-changed={directory}");
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);

    let mut compiler = protox::Compiler::new([directory])?;
    compiler.include_imports(true).include_source_info(true).open_files(FILES)?;
    let files = compiler.file_descriptor_set();

    let builder = tonic_prost_build::configure()
        .build_server(cfg!(feature = "server"))
        .build_transport(cfg!(feature = "server"))
        .bytes(".")
        .codec_path("crate::proto::codec::PublicCodec")
        .extern_path(".google.rpc", "::tonic_types");
    #[cfg(feature = "server")]
    let builder = json::derive_for_range(builder);
    builder.compile_fds(files.clone())?;
    std::fs::write(out_dir.join("methods.rs"), methods::generate(&files)?)?;

    for name in PACKAGES {
        let file = out_dir.join(format!("{name}.rs"));
        erasure::erase_unary_rpcs(&file)?;
        #[cfg(feature = "server")]
        std::fs::write(
            file.with_extension("serde.rs"),
            json::generate(&files, &[format!(".{name}")])?,
        )?;
    }
    Ok(())
}
