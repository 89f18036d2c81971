//! Generates the code and the descriptors of the .proto files in `proto/`. The machine does not need `protoc` for this.
//!
//! The generators run in a build script, so they share their build with that of the agent, and change no feature of a program.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script has no environment but the machine"
)]

use protox::prost::Message;

/// The messages and enums that were released without `non_exhaustive`, so they can't gain fields or values. Never add a name. Every other
/// type is `non_exhaustive`, and other crates build it from `Default`.
const FROZEN: &str = "
    AcquireWriterRequest AcquireWriterResponse AdminAction Admitted AlignGroupRequest AlignGroupResponse AppendRequest AppendResponse
    ArchivedGap ArchivedPiece ArchivedPlace ArchivedSpan Base BaseChunk BaseName BeatRequest BeatResponse BootstrapRequest
    BootstrapResponse CatalogChange CatalogEntry CatalogState Cell CellStatus ChangeMemberRequest ChangeMemberResponse
    ChangeShardRequest ChangeShardResponse CheckRead CheckRequest CheckResponse Checkpoint CheckpointSettings CheckpointShard
    CheckpointWriter CommitBaseRequest CommitBaseResponse CompactRequest CompactResponse CreateJournalRequest CreateJournalResponse
    DeleteJournalRequest DeleteJournalResponse DescribeRequest DescribeResponse Description DiskStatus DroppedMove Entry FoldState
    FoldStatus GetBaseRequest GetBaseResponse GetSettingsRequest GetSettingsResponse GetShardRequest GetShardResponse Grant GroupBeat
    GroupEcho HandOverRequest HandOverResponse IdentifyRequest IdentifyResponse IncomingMove JoinGroupRequest JoinGroupResponse
    JoinRequest JoinResponse JournalCopy JournalEvent LineageStep ListActionsRequest ListActionsResponse ListBasesRequest
    ListBasesResponse ListJournalsRequest ListJournalsResponse ListShardsRequest ListShardsResponse ListedJournal Member MemberStanding
    MoveMember OfferFoldRequest OfferFoldResponse OutgoingMove Position PutBaseRequest PutBaseResponse PutBaseStart PutSettingsRequest
    PutSettingsResponse Quota RaftAppendRequest RaftAppendResponse RaftCondition RaftCurrentVoteRequest RaftCurrentVoteResponse
    RaftEntry RaftEnvelope RaftFetchRequest RaftFetchResponse RaftHoldsBaseRequest RaftHoldsBaseResponse RaftLogId RaftMeetRequest
    RaftMeetResponse RaftMembership RaftReadIndexRequest RaftReadIndexResponse RaftSnapshotRequest RaftSnapshotResponse
    RaftTransferRequest RaftTransferResponse RaftVoteRequest RaftVoteResponse RaftVoteState Reason RecordLineageRequest
    RecordLineageResponse RecordSessionRequest RecordSessionResponse Refusal ReleaseWriterRequest ReleaseWriterResponse
    RenewWriterRequest RenewWriterResponse ReplaceMemberRequest ReplaceMemberResponse ReplicaReport ReplicaStatus ReportCellRequest
    ReportCellResponse ReportReplicasRequest ReportReplicasResponse ServerSetting ServerSettings Session SetQuotaRequest
    SetQuotaResponse SettingsChange Shard ShardCell ShardChange ShardMaster SlotRecord SlotTransfer Slots StatusRequest StatusResponse
    TailEntry TailMark TailRequest TailResponse TailStart Upstream WatchEventsRequest WatchEventsResponse WatchWriterRequest
    WatchWriterResponse Writer
";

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
    let mut builder = tonic_prost_build::configure();
    let names = descriptors.file.iter().flat_map(|file| {
        let messages = file.message_type.iter().map(|it| it.name());
        messages.chain(file.enum_type.iter().map(|it| it.name()))
    });
    for name in names.filter(|name| !FROZEN.split_whitespace().any(|frozen| frozen == *name)) {
        // The attribute also applies to the types that are nested in the message.
        builder = builder.type_attribute(format!(".redoubt.v1.{name}"), "#[non_exhaustive]");
    }
    builder
        // It was released with these traits, and prost does not derive them for a list of messages.
        .message_attribute(".redoubt.v1.ReportResponse", "#[derive(Eq, Hash)]")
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
