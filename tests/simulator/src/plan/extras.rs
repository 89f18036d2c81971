//! Adds further clients, slow servers, an adoption, and the faults that no other module draws. This module draws from its own random
//! sequence, so it does not affect the rest of the plan.

use super::focus::Setting;
use super::{Fault, Focus, KIB, Kind, Place, Setup, draw_faults};
use crate::machine::random::Random;
use redoubt_types::limits::RELEASE_DEADLINE;
use std::time::Duration;

const SALT: u64 = 0x6578_7472_6173_0000;
const ADDED_FAULTS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extras {
    /// How long a server needs to load an RDB, and to save one.
    pub(crate) load_time: Duration,
    pub(crate) save_time: Duration,
    /// Whether clients flush a database and cache a key.
    pub(crate) has_register: bool,
    /// Whether a client sends more at once than the proxy may leave uncommitted.
    pub(crate) has_flood: bool,
    pub(crate) has_restores: bool,
    pub(crate) has_sentinel: bool,
    /// Whether some clients use a front during the faults. Kept subscribers listen there and at each cell.
    pub(crate) has_front: bool,
    /// Whether the servers write a snapshot every few seconds, and so restart with their own data.
    pub(crate) has_snapshots: bool,
    /// Whether the proxies log in as a user of their own.
    pub(crate) has_login: bool,
    /// Whether the servers have `min-replicas-to-write`.
    pub(crate) has_min_replicas: bool,
    /// Whether the shards wait for a restore at first.
    pub(crate) is_loading: bool,
    /// Whether the journal `default` begins with the data of a running server.
    pub(crate) is_adopted: bool,
    /// If the plan has only one fault, the longest outage that the manual gives for it.
    pub(crate) outage_max: Option<Duration>,
}

pub(super) fn adapt(seed: u64, focus: &[Focus], setup: &mut Setup, faults: &mut Vec<Fault>) {
    let mut random = Random(seed ^ SALT);
    let has = |setting| focus.contains(&Focus::Setting(setting));
    let (is_free, is_plain) = (
        focus.is_empty() && setup.extras.outage_max.is_none(),
        !setup.is_sharded,
    );
    let mut time = || random.millis(32..=2047) * u32::from(random.one_in(2) && is_free);
    setup.extras = Extras {
        load_time: time(),
        save_time: time(),
        has_register: random.one_in(2) && is_free || has(Setting::Register),
        has_flood: is_plain && (random.one_in(16) && is_free || has(Setting::Flood)),
        has_restores: is_plain && random.one_in(4) && is_free,
        has_sentinel: is_plain && random.one_in(4) && is_free && setup.operators == 0,
        is_adopted: is_plain && (random.one_in(10) && is_free || has(Setting::Adoption)),
        has_snapshots: random.one_in(3) && is_free || has(Setting::Snapshots),
        has_login: random.one_in(3),
        has_min_replicas: random.one_in(8) && is_free || has(Setting::MinReplicas),
        is_loading: random.one_in(4),
        ..setup.extras
    };
    if setup.extras.has_flood {
        (
            setup.uncommitted_bytes_max,
            setup.editlog_bytes,
            setup.bytes_per_second,
        ) = (64 * KIB, 256 * KIB, None);
        setup.value_bytes_max = setup.value_bytes_max.min(4 * KIB);
    }
    if is_free {
        add_faults(&mut random, setup, faults);
    }
    setup.extras.has_front = is_plain && (random.one_in(3) && is_free || has(Setting::Front));
}

fn add_faults(random: &mut Random, setup: &mut Setup, faults: &mut Vec<Fault>) {
    let mut kinds = vec![Kind::Points; 3];
    kinds.extend([
        Kind::Eviction,
        Kind::StallStream,
        Kind::WrongBase,
        Kind::BadMerge,
        Kind::NoRoomForBases,
        Kind::Miscount,
        Kind::PauseLeaders,
    ]);
    if setup.has_archiver {
        kinds.extend([Kind::ObjectStore; 3]);
    }
    if setup.is_sharded {
        kinds.extend([Kind::FullDisk, Kind::UnfitServer]);
    } else if setup.operators == 0 {
        kinds.extend([
            Kind::ForeignServer,
            Kind::UnfitServer,
            Kind::OverrunBacklog,
            Kind::StrayWrite,
        ]);
    }
    let count = random.below(ADDED_FAULTS_MAX + 1);
    let mut added = Vec::from_iter(draw_faults(random, setup, &kinds).into_iter().take(count));
    if random.one_in(12) {
        let (at, lasts) = (
            random.millis(2048..=4095),
            RELEASE_DEADLINE + random.millis(512..=8191),
        );
        added.push(Fault {
            at,
            lasts,
            ..draw_faults(random, setup, &[Kind::LoseQuorum])[0]
        });
        setup.duration = setup.duration.max(at + lasts);
    }
    if random.one_in(6) {
        // The first session begins while a node is down.
        added.push(Fault {
            at: Duration::ZERO,
            after_steps: 0,
            place: Place::Follower,
            ..draw_faults(random, setup, &[Kind::Kill])[0]
        });
    }
    for fault in added {
        let journal = fault.journal.max(usize::from(setup.is_sharded));
        faults.push(Fault {
            number: faults.len(),
            journal,
            ..fault
        });
    }
}
