//! Compiles the volume map's protobuf definitions without `protoc`.
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(["proto/blockstore.proto"], ["proto"])?;
    tonic_prost_build::configure()
        .bytes(".plumeria.blockstore.JournalBatch")
        .bytes("padding")
        .compile_fds(files)?;
    Ok(())
}
