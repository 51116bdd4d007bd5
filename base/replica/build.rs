//! Generates the gRPC code from `proto/replica.proto`, without protoc. `src/net/proto.rs` includes
//! it.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(["proto/replica.proto"], ["proto"])?;
    // `bytes` fields become `Bytes`, so received payloads are not copied.
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    Ok(())
}
