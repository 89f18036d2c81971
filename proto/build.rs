//! Compiles the .proto files. The machine does not need `protoc` for this.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script has no environment but the machine"
)]

use prost::Message;

/// The generated types that are `non_exhaustive`, so that a later release can add fields. Other crates build them from `Default`. List
/// every new message and enum here. A released type that is not listed must stay as it is.
const EXTENSIBLE: &[&str] = &[
    "AskMasterRequest",
    "AskMasterResponse",
    "ChangeRegionRequest",
    "ChangeRegionResponse",
    "CheckpointEdits",
    "CheckpointRegion",
    "ConfirmTailRequest",
    "ConfirmTailResponse",
    "EditSettingsRequest",
    "EditSettingsResponse",
    "GetRegionRequest",
    "GetRegionResponse",
    "GetSpaceResponse",
    "LeaderPosition",
    "ListCopiesResponse",
    "LiveCell",
    "LiveShard",
    "MasterAnswer",
    "MasterQuestion",
    "NextQuestionRequest",
    "NextQuestionResponse",
    "RegionEntry",
    "RegionMaster",
    "RegionSentinel",
    "RegionRecord",
    "RegionRole",
    "RegionState",
    "RegionStatus",
    "SettingsEdit",
    "VoterSet",
    "WatchSettingsRequest",
    "WatchSettingsResponse",
];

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
        "redoubt/v1/checkpoint.proto",
        "redoubt/v1/archive.proto",
    ];
    let descriptors = protox::compile(files, ["."])?;
    // The descriptors for gRPC reflection.
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("redoubt.bin"), descriptors.encode_to_vec())?;
    let mut builder = tonic_prost_build::configure();
    for name in EXTENSIBLE {
        // The attribute also applies to the types that are nested in the message.
        builder = builder.type_attribute(format!(".redoubt.v1.{name}"), "#[non_exhaustive]");
    }
    builder
        .bytes(".")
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
    println!("cargo:rerun-if-changed=redoubt");
    Ok(())
}
