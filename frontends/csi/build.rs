//! Generates the gRPC code from `proto/`, without protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(["proto/csi.proto", "proto/registration.proto"], ["proto"])?;
    Ok(tonic_prost_build::configure().btree_map(".").compile_fds(files)?)
}
