use super::*;
use crate::compaction::ages::by_clock;
use redoubt_types::{BaseName, Chain, Db, ReplId, WallTime};

const HOUR_MS: u64 = 3_600_000;
const SET_BYTES: u64 = 140;

fn plus(length: Length, transactions: u64, bytes_each: u64) -> Length {
    Length {
        bytes: length.bytes + transactions * bytes_each,
        transactions: length.transactions + transactions,
    }
}

fn base(at: Length, keys: u64, bytes: u64, hour: u64) -> Base {
    Base {
        name: BaseName {
            at: Offset::new(at.bytes),
            checksum: 0,
        },
        replid: ReplId::from_random([1; 20]),
        chain: Chain::EMPTY,
        groups: at.transactions,
        db: Db::default(),
        captured: WallTime::from_ms(hour * HOUR_MS),
        bytes,
        rdb_version: 10,
        server: String::new(),
        keys,
        digest: 0,
    }
}

fn history<'a>(tail: Length, base: Option<&'a Base>, previous_base: Option<&'a Base>) -> History<'a> {
    History {
        tail,
        base,
        previous_base,
        beginning: Length::default(),
        age: None,
    }
}

/// Returns the number of commands after which a dataset is due.
fn commands_until_due(keys: u64, bytes_each: u64, is_calm: bool) -> u64 {
    let at = plus(Length::default(), keys, bytes_each);
    let base = base(at, keys, keys * (bytes_each - 25), 0);
    let is_due =
        |commands: &u64| history(plus(at, *commands, bytes_each), Some(&base), None).is_due_by_cost(is_calm);
    (0..).step_by(1000).find(is_due).unwrap()
}

#[test]
fn the_stream_between_two_bases_follows_the_dataset() {
    let least = commands_until_due(1, SET_BYTES, false);
    assert!((200_000..400_000).contains(&least));
    assert_eq!(commands_until_due(10_000, SET_BYTES, false), least);
    // Each of these datasets has 50 GB.
    for (keys, bytes_each) in [(400_000_000, SET_BYTES), (500_000, 100_000)] {
        let [busy, calm] = [false, true].map(|is_calm| commands_until_due(keys, bytes_each, is_calm));
        assert!(
            keys / 10 < calm && calm < busy && busy < keys,
            "{calm} and {busy} for {keys} keys"
        );
        assert!(keys * (bytes_each - 25) < 2 * busy * bytes_each);
    }
}

#[test]
fn few_large_commands_count_like_many_small_ones() {
    let is_due =
        |count, bytes| history(plus(Length::default(), count, bytes), None, None).is_due_by_cost(false);
    assert!(is_due(1, 500_000_000) && is_due(1_000_000, 25));
    assert!(!is_due(1, 1_000_000) && !is_due(0, 0));
}

#[test]
fn two_bases_follow_the_last_write_and_an_idle_journal_gets_one_in_each_retention() {
    let (mut tail, mut bases) = (Length::default(), Vec::<Base>::new());
    let mut hours = Vec::new();
    for hour in 0..200 {
        tail = plus(tail, 360, PING_BYTES);
        if [1, 100].contains(&hour) {
            tail = plus(tail, 1, 20);
        }
        // Retention removes a base once the next one is a day old.
        while bases
            .get(1)
            .is_some_and(|b| b.captured.ms() + 24 * HOUR_MS <= hour * HOUR_MS)
        {
            bases.remove(0);
        }
        let mut history = history(tail, bases.last(), bases.iter().rev().nth(1));
        history.age = Some(Duration::from_hours(hour));
        if hour >= 36 {
            history.beginning = Length::up_to(&bases[0]);
        }
        if history.is_due_by_age(Retention::default(), by_clock(hour * HOUR_MS)) {
            hours.push(hour);
            bases.push(base(tail, 1, 100, hour));
        }
    }
    assert_eq!(hours, [12, 24, 48, 72, 96, 108, 120, 144, 168, 192]);
}

#[test]
fn without_an_older_base_a_second_one_follows_while_the_log_holds_a_write() {
    let at = plus(Length::default(), 1, SET_BYTES);
    let base = base(at, 1, 100, 0);
    let is_due = |beginning, ms| {
        let mut history = history(plus(at, 1, PING_BYTES), Some(&base), None);
        history.beginning = beginning;
        history.is_due_by_age(Retention::NEWEST, by_clock(ms))
    };
    assert!(!is_due(Length::default(), HOUR_MS / 2 - 1));
    assert!(is_due(Length::default(), HOUR_MS / 2));
    assert!(!is_due(at, HOUR_MS - 1));
}

#[test]
fn a_journal_is_calm_soon_after_its_load_has_ended() {
    let (mut meter, mut tail) = (WriteMeter::default(), Length::default());
    let calm = [0, 50_000, 50_000, 100, 0, 50_000]
        .into_iter()
        .zip(0..)
        .map(|(commands, second)| {
            tail = plus(tail, commands, SET_BYTES);
            meter.is_calm(tail, BootTime::new(Duration::from_secs(second)))
        });
    assert_eq!(Vec::from_iter(calm), [false, false, false, true, true, false]);
}
