//! Keeps commands away from nodes that still run the cluster from before a recovery (H26).

use crate::args::{
    Command, DataCommand, Journal, JournalCommand, MemberCommand, SettingsCommand, ShardsCommand, Source,
};
use crate::output;
use redoubt_client::{Client, ClientError, ClosedCopies, JournalList};
use redoubt_env::Env;
use redoubt_types::JournalName;
use std::time::Duration;

/// Removes the old cluster's nodes from the endpoints of `command`, unless the command names its cluster.
pub(crate) async fn leave_out_old_nodes(env: &Env, command: &mut Command) {
    let Some((endpoints, journal)) = endpoints_of(command).filter(|(all, _)| all.len() > 1) else {
        return;
    };
    let (nodes, default) = (super::plain_client(env, endpoints), JournalName::default());
    // The certificate may not read `default`, and the old cluster may lack the named journal.
    let (own, of_default) = tokio::join!(nodes.find_recovery(&journal), nodes.find_recovery(&default));
    if let Some(recovery) = own.or(of_default) {
        output::note(&format!(
            "warning: {recovery}: this command uses the recovered cluster, and `redoubt health` has the remedy"
        ));
        endpoints.retain(|endpoint| !recovery.old_nodes.contains(endpoint));
    }
}

/// Lists the journals once, without the old cluster's nodes. Also returns the client that gave the list.
pub(crate) async fn list_without_old_nodes(
    nodes: &Client,
) -> (Client, Result<(JournalList, ClosedCopies), ClientError>) {
    let default = JournalName::default();
    let (list, recovery) = tokio::join!(
        nodes.journals_with_codes(Duration::ZERO),
        nodes.find_recovery(&default)
    );
    let Some(recovery) = recovery else {
        return (nodes.clone(), list);
    };
    let recovered = nodes.without_old_nodes(&recovery);
    let list = recovered.journals_with_codes(Duration::ZERO).await;
    (recovered, list)
}

/// A command's endpoints and its journal.
type Nodes<'a> = Option<(&'a mut Vec<String>, JournalName)>;

fn endpoints_of(command: &mut Command) -> Nodes<'_> {
    match command {
        Command::Tail(args) => of_source(&mut args.source),
        Command::Rebuild { source, .. } => of_source(source),
        Command::Restore(args) => of_source(&mut args.source),
        Command::Export(args) => of_source(&mut args.source),
        Command::Adopt(args) => of_journal(&mut args.journal),
        Command::Events(args) => of_journal(&mut args.journal),
        Command::Compact { journal, .. } | Command::Failover { journal, .. } => of_journal(journal),
        Command::Member { command } => match command {
            MemberCommand::List { journal, .. }
            | MemberCommand::Add { journal, .. }
            | MemberCommand::Remove { journal, .. }
            | MemberCommand::Move { journal, .. }
            | MemberCommand::Replace { journal, .. } => of_journal(journal),
        },
        Command::Journal { command } => match command {
            JournalCommand::Create { nodes, .. }
            | JournalCommand::List { nodes, .. }
            | JournalCommand::Quota { nodes, .. }
            | JournalCommand::Delete { nodes, .. } => of_journal(nodes),
        },
        Command::Settings { command } => match command {
            SettingsCommand::List { source, .. }
            | SettingsCommand::Lines { source, .. }
            | SettingsCommand::Export { source, .. } => of_source(source),
            SettingsCommand::On { journal, .. }
            | SettingsCommand::Off { journal, .. }
            | SettingsCommand::Forget { journal, .. }
            | SettingsCommand::Import { journal, .. } => of_journal(journal),
        },
        Command::Mirror { command, .. } => of_journal(command.journal()),
        Command::Shards { command } => of_shards(command),
        // These must see every node.
        Command::Status { .. }
        | Command::Health { .. }
        | Command::Ui(_)
        | Command::Verify { .. }
        | Command::Bootstrap { .. } => None,
        // These take no endpoints.
        Command::Setup(_)
        | Command::Recover(_)
        | Command::Archive { .. }
        | Command::Certs(_)
        | Command::Operator { .. }
        | Command::Dev { .. } => None,
    }
}

fn of_shards(command: &mut ShardsCommand) -> Nodes<'_> {
    match command {
        ShardsCommand::Create { nodes, .. }
        | ShardsCommand::Assign { nodes, .. }
        | ShardsCommand::Discard { nodes, .. } => of_journal(&mut nodes.journal),
        ShardsCommand::Add { moving, .. }
        | ShardsCommand::Remove { moving, .. }
        | ShardsCommand::Rebalance { moving, .. }
        | ShardsCommand::Move { moving, .. } => of_journal(&mut moving.nodes.journal),
        ShardsCommand::List { nodes, .. }
        | ShardsCommand::Delete { nodes, .. }
        | ShardsCommand::Data(DataCommand::Restore { nodes, .. } | DataCommand::Adopt { nodes, .. }) => {
            of_journal(nodes)
        }
        ShardsCommand::Data(DataCommand::Export {
            endpoints, cluster, ..
        }) => cluster.is_none().then_some((endpoints, JournalName::default())),
    }
}

fn of_journal(nodes: &mut Journal) -> Nodes<'_> {
    nodes
        .cluster
        .is_none()
        .then_some((&mut nodes.endpoints.list, nodes.journal.clone()))
}

fn of_source(source: &mut Source) -> Nodes<'_> {
    // With an archive, `--cluster` names the archive's cluster, and a restore may still use the nodes.
    let is_open = source.cluster.is_none() || source.archive.is_some();
    is_open.then_some((&mut source.endpoints, source.journal.clone()))
}
