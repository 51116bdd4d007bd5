//! Compiles the gRPC protocol with protox, so that the build does not need protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto/mapreduce.proto");
    let files = protox::compile(["proto/mapreduce.proto"], ["proto"])?;
    // The job journal stores the input pieces as JSON.
    let serde_derives = "#[derive(serde::Serialize, serde::Deserialize)]";
    tonic_prost_build::configure()
        .type_attribute("plumeria.mapreduce.Piece", serde_derives)
        .type_attribute("plumeria.mapreduce.FileVersion", serde_derives)
        .type_attribute("plumeria.mapreduce.InodeVersion", serde_derives)
        .field_attribute("plumeria.mapreduce.Piece.header_length", "#[serde(default)]")
        .field_attribute("plumeria.mapreduce.Piece.skips_header", "#[serde(default)]")
        .field_attribute("plumeria.mapreduce.Piece.keeps_cr", "#[serde(default)]")
        .type_attribute("plumeria.mapreduce.RangeRead", serde_derives)
        .type_attribute("plumeria.mapreduce.RangeRead", "#[derive(PartialOrd, Ord)]")
        .compile_fds(files)?;
    Ok(())
}
