//! Maps each method of a journal node to the role that it requires.

use crate::Role;

/// Returns the role required for `path`, which is `/PACKAGE.SERVICE/METHOD`. An unlisted method requires the admin role.
pub fn needed(path: &str) -> Role {
    let (service, method) = path.trim_start_matches('/').rsplit_once('/').unwrap_or_default();
    match (service, method) {
        ("redoubt.v1.Raft" | "redoubt.v1.RaftProgress" | "redoubt.v1.Groups", _) => Role::Node,
        // Every role includes the reader's rights, so any role may call this service.
        ("grpc.health.v1.Health", _) => Role::Reader,
        ("grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection", _) => {
            Role::Reader
        }
        ("redoubt.v1.Cluster", "Identify" | "Status") | ("redoubt.v1.Catalog", "ListJournals") => {
            Role::Reader
        }
        (
            "redoubt.v1.Journal",
            "Describe" | "Tail" | "GetBase" | "ListBases" | "WatchWriter" | "WatchEvents",
        ) => Role::Reader,
        // Uploading or committing a base (a snapshot of the dataset) needs the writer role. Nodes delete the part of the log that a base
        // covers, so a forged base could destroy all data.
        (
            "redoubt.v1.Journal",
            "AcquireWriter" | "RenewWriter" | "ReleaseWriter" | "RecordSession" | "RecordLineage" | "Append"
            | "PutBase" | "CommitBase",
        ) => Role::Writer,
        // The service itself refuses a reader, in its response.
        ("redoubt.v1.Settings", "GetSettings") | ("redoubt.v1.SettingsEdits", "WatchSettings") => {
            Role::Reader
        }
        ("redoubt.v1.Settings", "PutSettings") | ("redoubt.v1.SettingsEdits", "EditSettings") => Role::Writer,
        ("redoubt.v1.Shards", "ListShards" | "GetShard") => Role::Reader,
        ("redoubt.v1.Shards", "ChangeShard") => Role::Writer,
        ("redoubt.v1.ShardMasters", "ListCopies" | "GetSpace") => Role::Reader,
        ("redoubt.v1.ShardMasters", "NextQuestion") => Role::Writer,
        ("redoubt.v1.Reads", "ConfirmTail") | ("redoubt.v1.Regions", "GetRegion") => Role::Reader,
        ("redoubt.v1.Reports", "GetStatus") => Role::Reader,
        // During a compaction, a replay logs in to the reported replicas. A forged report would make it log in to a stranger's server.
        ("redoubt.v1.Reports", "Report" | "ReportReplay" | "ReportCompaction" | "ExchangeNotes") => {
            Role::Writer
        }
        ("redoubt.v1.Lineages", "Describe" | "Tail") => Role::Reader,
        ("redoubt.v1.Lineages", "AcquireWriter") => Role::Writer,
        ("redoubt.v1.Hosts", "ReadClock" | "ReportCertificates") => Role::Reader,
        ("redoubt.v1.Repairs", "GetFindings") => Role::Reader,
        ("redoubt.v1.Repairs", "ReportRepair") => Role::Writer,
        _ => Role::Admin,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_api_method_requires_its_intended_role() {
        let admins = [
            "Bootstrap",
            "Join",
            "ReplaceMember",
            "ChangeMember",
            "Check",
            "Compact",
            "HandOver",
        ];
        let api = [
            ("Cluster", include_str!("../../../proto/redoubt/v1/cluster.proto")),
            ("Journal", include_str!("../../../proto/redoubt/v1/journal.proto")),
            ("Raft", include_str!("../../../proto/redoubt/v1/raft.proto")),
        ];
        for (service, text) in api {
            let methods = text.lines().filter_map(|line| line.trim().strip_prefix("rpc "));
            let methods: Vec<_> = methods.filter_map(|line| line.split('(').next()).collect();
            assert!(methods.len() > 5, "{service}");
            for method in methods {
                let needed = needed(&format!("/redoubt.v1.{service}/{method}"));
                match service {
                    "Raft" => assert_eq!(needed, Role::Node, "{method}"),
                    _ => assert_eq!(needed == Role::Admin, admins.contains(&method), "{method}"),
                }
            }
        }
        for method in ["CreateJournal", "DeleteJournal", "SetQuota"] {
            assert_eq!(needed(&format!("/redoubt.v1.Catalog/{method}")), Role::Admin);
        }
        assert_eq!(needed("/redoubt.v1.Catalog/ListJournals"), Role::Reader);
        assert_eq!(needed("/redoubt.v1.Groups/Beat"), Role::Node);
        assert_eq!(needed("/redoubt.v1.RaftProgress/MarkReverted"), Role::Node);
        assert_eq!(needed("/redoubt.v1.ShardMasters/AskMaster"), Role::Admin);
        assert_eq!(needed("/redoubt.v1.Reads/ConfirmTail"), Role::Reader);
        assert_eq!(needed("/redoubt.v1.Reports/GetStatus"), Role::Reader);
        assert_eq!(needed("/redoubt.v1.Reports/Report"), Role::Writer);
        assert_eq!(needed("/redoubt.v1.Reports/ReportReplay"), Role::Writer);
        assert_eq!(needed("/redoubt.v1.Reports/ReportCompaction"), Role::Writer);
        assert_eq!(needed("/redoubt.v1.Reports/ExchangeNotes"), Role::Writer);
        assert_eq!(needed("/redoubt.v1.Repairs/OrderRepair"), Role::Admin);
        assert_eq!(needed("/redoubt.v1.Repairs/ReportRepair"), Role::Writer);
        assert_eq!(needed(""), Role::Admin);
        assert_eq!(needed("/redoubt.v1.Journal/Other"), Role::Admin);
    }
}
