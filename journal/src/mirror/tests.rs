//! Drives two journals' admission with the copier's decisions, without any I/O.

mod guards;
mod split;

use super::steer::{Step, adapt_settings, decide};
use crate::admission::{
    Acquire, Admission, AdmissionOutcome, AppendEntry, Command, Genesis, LogEntry, RegionChange, RegionEntry,
    RegionRecord, SourceWriter, copy_settings,
};
use crate::region_link::{Link, Reading};
use redoubt_env::planted::assert_catches;
use redoubt_types::RegionRole::{self, Fenced, Mirror, Source, Yielded};
use redoubt_types::{
    BootTime, ClusterId, HolderId, Offset, ReplId, Setting, SettingName, Settings, SettingsTable,
    SettingsUpdate, WallTime, payload_crc,
};
use std::sync::Arc;
use std::time::Duration;

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

const fn second(n: u64) -> BootTime {
    BootTime::new(Duration::from_secs(n))
}

struct Journal(Admission);

impl Journal {
    fn new(id: u8) -> Journal {
        let (mut admission, cluster, replid) = (
            Admission::new(),
            ClusterId::new([id; 16]),
            ReplId::from_random([id; 20]),
        );
        admission.apply(&Command::Genesis(Genesis { cluster, replid }));
        Journal(admission)
    }

    fn role(&self) -> (RegionRole, u64) {
        (self.0.region().role, self.0.region().rank)
    }

    /// Applies a change in its stored form, and returns whether it has an effect.
    fn commit(&mut self, change: RegionChange) -> bool {
        let entry = RegionEntry {
            revision: self.0.region().revision,
            change,
        };
        assert!(matches!(LogEntry::decode(&entry.encode()), Ok(LogEntry::Region(read)) if *read == entry));
        let outcome = self.0.apply_region(&entry, 10);
        assert_eq!(
            RegionRecord::from_wire(self.0.region().to_wire()).as_ref(),
            Ok(self.0.region())
        );
        outcome != AdmissionOutcome::Blank
    }

    fn acquire(&mut self) -> bool {
        let claim = Acquire {
            holder: HolderId::new(1).unwrap(),
            name: "cell".to_owned(),
            lease: Duration::from_secs(1),
            seen_renewals: self.0.renewals(),
            sent: WallTime::from_ms(1),
        };
        matches!(
            self.0.apply(&Command::Acquire(claim)),
            AdmissionOutcome::Granted(_)
        )
    }

    fn next_append(&self, payload: &'static [u8]) -> AppendEntry {
        AppendEntry {
            epoch: self.0.writer().unwrap().epoch,
            replid: self.0.lineage().unwrap().last().replid,
            start: self.0.position().pending_end,
            chain: self.0.position().pending_chain,
            payload_crc: payload_crc(payload),
            captured: WallTime::from_ms(2),
            payload: payload.into(),
        }
    }

    fn write(&mut self, payload: &'static [u8]) -> Option<AppendEntry> {
        let append = self.next_append(payload);
        matches!(
            self.0.apply(&Command::Append(append.clone())),
            AdmissionOutcome::Admitted { .. }
        )
        .then_some(append)
    }

    fn copy(&mut self, append: &AppendEntry) -> bool {
        matches!(
            self.0.apply_mirrored(self.0.region().revision, append),
            AdmissionOutcome::Admitted { .. }
        )
    }

    fn yields(&mut self) -> bool {
        self.commit(RegionChange::Yield {
            seen_renewals: self.0.renewals(),
            ended: WallTime::from_ms(9),
        })
    }

    fn force(&mut self) -> bool {
        self.commit(RegionChange::Force(ReplId::from_random(
            [100 + self.0.cluster().unwrap().as_bytes()[0]; 20],
        )))
    }

    fn reading(&self) -> Arc<Reading> {
        Arc::new(Reading {
            state: Link::default().status(&self.0, second(0)).own,
            cluster: self.0.cluster().unwrap(),
            tail_chain: self.0.position().tail_chain,
            lineage: self.0.lineage().unwrap().clone(),
            beginning: Offset::ZERO,
            base: None,
            writer: self.0.writer().map(|it| SourceWriter {
                epoch: it.epoch,
                renewed_wall: it.renewed_wall,
                lease: it.lease,
                session: self.0.session().cloned(),
            }),
            settings_revision: 0,
            settings: None,
            slots: Default::default(),
            leader: None,
            cells: Default::default(),
            has_diverged: false,
        })
    }

    /// Takes all steps that a reading of `other` causes.
    fn read(&mut self, other: &Journal) {
        while let Some(step) = decide(&self.0, &other.reading()) {
            assert!(self.commit(match step {
                Step::Commit(change) => *change,
                Step::CopySettings(after) => RegionChange::Settings {
                    after,
                    update: SettingsUpdate::default()
                },
            }));
        }
    }

    fn reset(&mut self, source: &Journal) -> bool {
        self.commit(RegionChange::Reset {
            lineage: source.reading().lineage.clone(),
            base: None,
        })
    }
}

/// Returns a source that has a writer, and its mirror.
fn pair() -> (Journal, Journal) {
    let (mut a, mut b) = (Journal::new(1), Journal::new(2));
    assert!(b.commit(RegionChange::Pair {
        partner: a.reading().cluster,
        source_rank: Some(0)
    }));
    assert!(!b.force(), "a mirror without a dataset was promoted");
    assert!(
        a.acquire()
            && a.commit(RegionChange::Pair {
                partner: b.reading().cluster,
                source_rank: None
            })
    );
    b.read(&a);
    assert!(b.reset(&a));
    (a, b)
}

#[test]
fn a_mirror_becomes_the_source_only_with_the_whole_yielded_stream() {
    let (mut a, mut b) = pair();
    let last = a.write(PING).unwrap();
    assert!(a.yields());
    b.read(&a);
    assert_eq!((a.role(), b.role()), ((Yielded, 1), (Mirror, 1)));
    assert!(!a.acquire() && !b.acquire() && b.copy(&last));
    b.read(&a);
    a.read(&b);
    assert_eq!((a.role(), b.role()), ((Mirror, 2), (Source, 2)));
    assert_eq!(b.0.writer().unwrap().renewed_wall, WallTime::from_ms(9));
    assert!(b.acquire() && b.0.writer().unwrap().epoch > last.epoch);
    assert!(a.copy(&b.write(PING).unwrap()));
}

#[test]
fn a_renewal_after_the_leaders_check_prevents_the_yield() {
    let (mut a, _) = pair();
    let late = RegionChange::Yield {
        seen_renewals: a.0.renewals(),
        ended: WallTime::default(),
    };
    assert!(a.write(PING).is_some() && !a.commit(late));
}

#[test]
fn r01_a_writer_appends_nothing_after_a_yield_or_a_fence() {
    let (mut a, _) = pair();
    assert!(a.yields() && a.write(PING).is_none());
    let (mut a, mut b) = pair();
    assert!(b.force());
    a.read(&b);
    assert!(a.role() == (Fenced, 2) && a.write(PING).is_none());
}

#[test]
fn a_promotion_drops_fragments_and_only_a_rejoin_discards_the_unmirrored_writes() {
    let (mut a, mut b) = pair();
    assert!(b.copy(&a.write(PING).unwrap()) && b.copy(&a.write(&PING[..5]).unwrap()));
    let rest = a.write(&PING[5..]).unwrap();
    assert!(a.yields() && b.force() && !b.copy(&rest));
    assert_eq!(b.0.position().pending_end.get(), PING.len() as u64);
    assert_eq!(b.0.region().forced_at, Some((1, rest.captured)));
    a.read(&b);
    assert_eq!(
        (a.role(), b.reading().shared_end(&a.0)),
        ((Fenced, 2), Some(b.0.position().tail))
    );
    assert!(!a.reset(&b) && a.commit(RegionChange::Rejoin) && a.reset(&b));
    assert_eq!((a.0.region().rejoins, b.0.region().rejoins), (1, 0));
}

#[test]
fn two_promoted_journals_never_tie() {
    let (mut a, mut b) = pair();
    assert!(a.yields() && a.force() && b.force());
    a.read(&b);
    b.read(&a);
    assert_eq!((a.role(), b.role()), ((Source, 4), (Fenced, 4)));
}

#[test]
fn r04_a_starting_source_writes_only_after_an_answer_or_a_wait() {
    let ((a, mut b), mut link) = (pair(), Link::default());
    link.begin(String::new(), second(10));
    assert!(link.check_write(&a.0, second(14)).is_err() && link.check_write(&a.0, second(15)).is_ok());
    link.record_answer(&a.0, b.reading(), second(10), second(11));
    assert!(link.check_write(&a.0, second(11)).is_ok() && b.force());
    link.record_answer(&a.0, b.reading(), second(20), second(21));
    assert!(link.check_write(&a.0, second(21)).is_err());
}

#[test]
fn r08_the_lag_counts_from_the_request_for_the_last_reached_tail() {
    let ((mut a, mut b), mut link) = (pair(), Link::default());
    let appends = Vec::from_iter((0..1000).map(|at| {
        let append = a.write(PING).unwrap();
        link.record_answer(&b.0, a.reading(), second(at), second(at + 1));
        append
    }));
    let mut lag = |b: &Journal| link.status(&b.0, second(1000)).own.lag.map(|lag| lag.as_secs());
    assert_eq!(lag(&b), None);
    for (at, append) in (0..).zip(&appends) {
        assert!(b.copy(append) && lag(&b) >= Some(1000 - at));
    }
    assert_eq!(lag(&b), Some(1));
}

#[test]
fn a_mirrors_revision_of_the_settings_never_goes_back() {
    let settings = |revision, is_on| {
        let mut settings = Settings::default();
        (settings.revision, settings.is_on) = (revision, is_on);
        settings
    };
    let mut table = Arc::new(SettingsTable::from(settings(9, true)));
    copy_settings(settings(3, true).into(), &mut table);
    assert_eq!(table.revision(), 9);
    copy_settings(settings(4, false).into(), &mut table);
    assert_eq!((table.revision(), table.is_on()), (10, false));
}

#[test]
fn a_rejoin_deletes_an_unmirrored_user_even_if_the_source_has_no_settings_yet() {
    let user = |value| Setting {
        name: SettingName::User(b"lost".to_vec()),
        value,
        is_created: true,
    };
    let mut own = Settings::default();
    (own.revision, own.is_on, own.entries) = (2, true, vec![user(Some(b"on".to_vec()))]);
    let mut table = Arc::new(SettingsTable::from(own));
    for (after, revision) in [(None, 0), (Some(0), 1)] {
        let mut update = SettingsUpdate::from(Settings::default());
        (update.revision, update.is_on) = (revision, revision > 0);
        adapt_settings(&table, after, &mut update);
        copy_settings(update, &mut table);
        assert!(table.is_on() && table.entries().eq([&user(None)]), "{table:?}");
    }
}

#[test]
fn the_stored_entries_keep_their_bytes() {
    let entry = RegionEntry {
        revision: 3,
        change: RegionChange::Fence(2),
    };
    assert_eq!(entry.encode()[..], [15, 1, 0x08, 3, 0x30, 2]);
    // A node must not skip a field of a later release.
    assert!(LogEntry::decode(&[&entry.encode()[..], &[0x78, 1]].concat().into()).is_err());
    let append = Command::Append(pair().0.next_append(PING));
    let mirrored = LogEntry::encode_mirrored(3, &append);
    assert_eq!(
        mirrored,
        [&[14, 1, 3, 0, 0, 0, 0, 0, 0, 0], &append.encode()[..]].concat()
    );
    assert_eq!(LogEntry::decode_as_command(&mirrored), Ok(append));
}

#[test]
fn catches_the_planted_bugs() {
    assert_catches(
        "a_mirror_becomes_the_source_only_with_the_whole_yielded_stream",
        "mirror_promotes_early",
    );
    assert_catches(
        "r01_a_writer_appends_nothing_after_a_yield_or_a_fence",
        "r01_role_keeps_the_writer",
    );
    assert_catches(
        "r04_a_starting_source_writes_only_after_an_answer_or_a_wait",
        "r04_serves_before_it_asks",
    );
    assert_catches(
        "r08_the_lag_counts_from_the_request_for_the_last_reached_tail",
        "r08_lag_ignores_the_tail",
    );
    assert_catches(
        "mirror::tests::guards::r18_a_reading_from_before_a_copied_step_does_not_replace_the_session",
        "r18_copies_an_earlier_session",
    );
}
