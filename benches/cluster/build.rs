//! Compiles the gRPC client stubs: kvstore's and etcd's, both from this repository's `proto/`.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=../../proto");
    let files = protox::compile(
        ["etcd/rpc.proto", "etcd/lock.proto", "kvstore/v1/kv.proto"],
        ["../../proto"],
    )?;
    tonic_prost_build::configure()
        .build_server(false)
        .bytes(".")
        .include_file("proto.rs")
        .compile_fds(files)?;
    Ok(())
}
