//! Checks what must hold in every state. The guarantees to clients are checked first, and then the internal invariants. A bug usually
//! breaks an internal invariant several steps earlier than a client could notice it.

use crate::config::Config;
use crate::state::{Phase, Progress, Server, World};

/// Describes the invariant that the step from `before` to `after` breaks, if any.
pub(crate) fn find_step_violation(before: &World, after: &World) -> Option<String> {
    let (old, new) = (before.journal.stream, after.journal.stream);
    (!new.starts_with(old)).then(|| format!("the journal lost bytes: {old:?} became {new:?}"))
}

/// Describes the invariant that `state` breaks, if any.
pub(crate) fn find_violation(state: &World, config: &Config) -> Option<String> {
    let violation = check_guarantees(state, config);
    if violation.is_some() || config.clients_only {
        return violation;
    }
    check_internal_invariants(state, config)
}

fn check_guarantees(state: &World, config: &Config) -> Option<String> {
    let journal = state.journal.stream;
    if let Some(write) = (1..=config.writes).find(|write| journal.count(*write) > 1) {
        let write = write - 1;
        return Some(format!("write {write} is in the journal twice: {journal:?}"));
    }
    for (at, request) in state.requests.iter().enumerate() {
        if request.progress == Progress::Forwarded && request.forwarded_by >> request.proxy & 1 == 1 {
            return Some(format!(
                "request {at} goes in a circle: it comes back to cell {}",
                request.proxy
            ));
        }
        let is_lost = matches!(request.progress, Progress::Lost | Progress::SentByEndedSession);
        if config.is_calm && is_lost {
            return Some(format!("request {at} is never answered, although nothing failed"));
        }
        if request.progress != Progress::Released {
            continue;
        }
        let (sees, must_see) = (request.sees, request.must_see);
        if sees & !journal.effects() != 0 {
            return Some(format!(
                "the reply to request {at} is dirty: it shows {}, and the journal holds {journal:?}",
                format_writes(sees)
            ));
        }
        if must_see & !sees != 0 {
            return Some(format!(
                "the reply to request {at} is stale: it shows {}, and clients knew of {} before",
                format_writes(sees),
                format_writes(must_see)
            ));
        }
        if !(0..=journal.len()).any(|len| journal.prefix(len).effects() == sees) {
            return Some(format!(
                "the reply to request {at} shows {}, which never was the state",
                format_writes(sees)
            ));
        }
    }
    None
}

/// Formats a set of writes. Each write is named by the number of its request.
fn format_writes(effects: u8) -> String {
    let names = (0..7)
        .filter(|write| effects >> (write + 1) & 1 == 1)
        .map(|write| match write {
            6 => "foreign bytes".to_owned(),
            write => format!("write {write}"),
        });
    match names.collect::<Vec<_>>() {
        none if none.is_empty() => "nothing".to_owned(),
        names => names.join(" and "),
    }
}

fn check_internal_invariants(state: &World, config: &Config) -> Option<String> {
    let journal = &state.journal;
    let needs_full_sync = |server: &Server| config.is_calm && server.is_loading;
    if let Some(at) = state.servers.iter().position(needs_full_sync) {
        return Some(format!("server {at} needs a full sync, although nothing failed"));
    }
    if journal.is_mixed {
        return Some("bytes or a replid came under an epoch that they are not of".to_owned());
    }
    for (at, proxy) in state.proxies.iter().enumerate() {
        let server = state.server_of(at);
        let is_bound = server.run == proxy.run && server.replid == proxy.replid && server.is_master;
        if proxy.phase == Phase::Serving && proxy.epoch == journal.epoch && is_bound {
            if !server.data.starts_with(journal.stream) {
                return Some(format!(
                    "cell {at} serves {:?}, and the journal holds {:?}",
                    server.data, journal.stream
                ));
            }
            if proxy.replid != journal.last_replid() {
                return Some(format!(
                    "cell {at} serves a history that the lineage does not end with"
                ));
            }
        }
        if proxy.serves() && proxy.committed > journal.stream.len() {
            return Some(format!("cell {at} believes that more is committed than is"));
        }
    }
    let holders = state.proxies.iter().filter(|p| p.epoch > 0 && p.lease > 0);
    if holders.count() > 1 {
        return Some("two cells hold a valid lease at once".to_owned());
    }
    let differs = |server: &&Server| {
        !server.is_master && server.link != 0 && server.data != journal.stream.prefix(server.offset)
    };
    let differing = state.servers.iter().find(differs)?;
    Some(format!(
        "a replica that is fed holds {:?}, and the journal {:?}",
        differing.data, journal.stream
    ))
}
