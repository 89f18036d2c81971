//! Generates the code and the descriptors of the .proto files in `proto/`. The machine does not need `protoc` for this.
//!
//! The generators run in a build script, so they share their build with that of the agent, and change no feature of a program.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script has no environment but the machine"
)]

use protox::prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "redoubt/v1/journal.proto",
        "redoubt/v1/cluster.proto",
        "redoubt/v1/raft.proto",
        "redoubt/v1/catalog.proto",
        "redoubt/v1/audit.proto",
        "redoubt/v1/settings.proto",
        "redoubt/v1/shards.proto",
        "redoubt/v1/reads.proto",
        "redoubt/v1/regions.proto",
        "redoubt/v1/reports.proto",
        "redoubt/v1/repairs.proto",
        "redoubt/v1/lineages.proto",
        "redoubt/v1/hosts.proto",
        "redoubt/v1/checkpoint.proto",
        "redoubt/v1/archive.proto",
    ];
    let descriptors = protox::compile(files, ["../../proto"])?;
    // The descriptors for gRPC reflection.
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("redoubt.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".redoubt.v1.Vitals.cells")
        .codec_path("crate::PreallocatingCodec")
        .compile_fds(descriptors)?;
    // tonic takes one codec for all services. Give the services between nodes their own.
    let path = out.join("redoubt.v1.rs");
    let choose_codec = |module: &str| match module.starts_with("raft_") || module.starts_with("groups_") {
        true => module.replace("PreallocatingCodec", "checksum::ChecksumCodec"),
        false => module.to_owned(),
    };
    let code = std::fs::read_to_string(&path)?;
    std::fs::write(
        path,
        String::from_iter(code.split_inclusive("pub mod ").map(choose_codec)),
    )?;
    println!("cargo:rerun-if-changed=../../proto/redoubt");
    Ok(())
}
