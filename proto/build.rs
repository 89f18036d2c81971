//! Compiles the .proto files. The machine does not need `protoc` for this.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script has no environment but the machine"
)]

use prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "redoubt/v1/journal.proto",
        "redoubt/v1/cluster.proto",
        "redoubt/v1/raft.proto",
        "redoubt/v1/catalog.proto",
        "redoubt/v1/audit.proto",
        "redoubt/v1/checkpoint.proto",
        "redoubt/v1/archive.proto",
    ];
    let descriptors = protox::compile(files, ["."])?;
    // The descriptors for gRPC reflection.
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("redoubt.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::PreallocatingCodec")
        .compile_fds(descriptors)?;
    println!("cargo:rerun-if-changed=redoubt");
    Ok(())
}
