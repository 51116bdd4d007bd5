//! Generates the gRPC code from `proto/`, without protoc. `src/internal.rs` includes the current
//! messages, and `src/proto.rs` those of release 0.3.0.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let generator = || tonic_prost_build::configure().btree_map(".");
    let current = PathBuf::from(std::env::var("OUT_DIR")?).join("current");
    std::fs::create_dir_all(&current)?;
    generator().out_dir(current).compile_fds(protox::compile(["proto/csi.proto"], ["proto"])?)?;

    let mut released = protox::compile(["proto/csi.proto", "proto/registration.proto"], ["proto"])?;
    // A new field would break the programs that construct the message.
    for message in released.file.iter_mut().flat_map(|file| &mut file.message_type) {
        message.field.retain(|field| field.name() != "volume_mount_group");
    }
    generator().compile_fds(released)?;
    Ok(())
}
