use super::*;
use proptest::prelude::*;
use redoubt_resp::info::parse_info;

const STOCK_TTL: u64 = 3600;

/// Returns a server with 1 MiB of data. The sizes are in MiB.
fn server(limit: u64, size: u64, ttl: u64) -> Backlog {
    let info = format!("used_memory:{MIB}");
    Backlog::of(parse_info(info.as_bytes()), [size * MIB, ttl, limit * MIB])
}

/// Fits the backlog to the limit, in MiB. Returns the new size in KiB.
fn fit(backlog: &mut Backlog, limit: u64) -> u64 {
    backlog.limit = Some(limit * MIB).filter(|limit| *limit > 0);
    backlog.parameters = backlog.fitted();
    backlog.parameters.size / KIB
}

#[test]
fn the_size_follows_the_limit_but_not_below_the_own_size() {
    let limits = [0, 16, 100, 1024, 100_000, 16];
    let sizes = |mut backlog| limits.map(|limit| fit(&mut backlog, limit));
    let largest = 256 * KIB;
    assert_eq!(
        sizes(server(0, 1, STOCK_TTL)),
        [largest, 768, 1600, 16_384, largest, 768]
    );
    assert_eq!(
        sizes(server(0, 10, STOCK_TTL)),
        [largest, 10_240, 10_240, 16_384, largest, 10_240]
    );
}

#[test]
fn the_size_suits_the_memory_of_the_host_and_of_the_container() {
    for (host, container, limit, size) in [
        (65_536, None, 0, 256),
        (65_536, Some(256), 0, 16),
        (512, Some(1024), 0, 32),
        (65_536, Some(256), 100_000, 16),
        (65_536, Some(256), 128, 2),
        (65_536, Some(8), 0, 1),
    ] {
        let info = format!("total_system_memory:{}", host * MIB);
        let backlog = Backlog::of(parse_info(info.as_bytes()), [MIB, STOCK_TTL, 0]);
        let mut backlog = backlog.within(container.map(|size| size * MIB));
        assert_eq!(fit(&mut backlog, limit), size * KIB);
    }
}

#[test]
fn only_a_small_server_gets_less_than_its_default() {
    let (mut redis, mut valkey) = (server(0, 1, STOCK_TTL), server(0, 10, STOCK_TTL));
    valkey.is_valkey = true;
    assert_eq!([31, 32].map(|limit| fit(&mut redis, limit)), [768, 1024]);
    assert_eq!([40, 41].map(|limit| fit(&mut valkey, limit)), [768, 10_240]);
}

#[test]
fn an_upgrade_shrinks_only_what_an_earlier_release_has_raised() {
    for (size, ttl, kept) in [
        (256, 0, false),
        (256, STOCK_TTL, true),
        (300, 0, true),
        (64, 0, true),
    ] {
        let mut backlog = server(100, size, ttl);
        for _ in 0..2 {
            assert_eq!(fit(&mut backlog, 100), if kept { size * KIB } else { 1600 });
        }
    }
}

#[test]
fn a_size_that_somebody_sets_after_a_raise_is_the_own_size() {
    let mut backlog = server(0, 1, STOCK_TTL);
    fit(&mut backlog, 1024);
    backlog.parameters.size = BACKLOG_BYTES;
    assert_eq!(backlog.followed(true).size, BACKLOG_BYTES);
    backlog.parameters.size = MIB;
    assert_eq!(backlog.followed(true).size, MIB);
    assert_eq!(backlog.fitted().size, 16 * MIB);
}

#[test]
fn a_replica_is_only_shrunk_and_an_adoption_only_raises() {
    let (small, raised) = (server(1024, 1, STOCK_TTL), server(1024, 256, 0));
    assert_eq!(small.followed(false), small.parameters);
    assert_eq!(raised.followed(false).size, 16 * MIB);
    assert_eq!(small.for_adoption().size, 16 * MIB);
    assert_eq!(raised.for_adoption(), raised.parameters);
}

#[test]
fn an_adopted_master_lends_unused_memory_until_its_data_needs_it() {
    let mut backlog = server(100, 1, STOCK_TTL);
    backlog.is_adopted = true;
    let sizes = [20, 60, 64, 99, 90, 20].map(|used| {
        backlog.used = used * MIB;
        (fit(&mut backlog, 100), backlog.has_spare_memory())
    });
    assert_eq!(
        sizes,
        [
            (20 * KIB, true),
            (20 * KIB, true),
            (9 * KIB, true),
            (1600, false),
            (2560, true),
            (20 * KIB, true)
        ]
    );
}

#[test]
fn an_adoption_needs_memory_for_its_connections_and_for_what_it_adds_to_the_backlog() {
    let shortage = |mut backlog: Backlog, used: u64, is_active| {
        (backlog.used, backlog.is_active) = (used * MIB, is_active);
        let shortage = backlog.shortage_of_adoption();
        shortage.map(|(needed, free)| (needed / MIB, free / MIB))
    };
    assert_eq!(shortage(server(0, 1, STOCK_TTL), 9999, false), None);
    assert_eq!(shortage(server(64, 1, STOCK_TTL), 62, false), None);
    assert_eq!(shortage(server(64, 1, STOCK_TTL), 63, false), Some((2, 1)));
    assert_eq!(shortage(server(64, 10, STOCK_TTL), 60, false), Some((11, 4)));
    assert_eq!(shortage(server(64, 10, STOCK_TTL), 60, true), None);
    assert_eq!(shortage(server(64, 10, STOCK_TTL), 64, true), Some((1, 0)));
    assert_eq!(shortage(server(64, 256, 0), 40, true), Some((257, 24)));
}

#[test]
fn a_lower_limit_and_a_smaller_backlog_go_in_one_command() {
    let extended = |line: &'static str| {
        let (args, _) = server(0, 256, 0).extend_config_set(line.split(' ').map(Bytes::from).collect())?;
        String::from_utf8(args.join(&b' ')).ok()
    };
    assert_eq!(
        extended("config set hz 10 MaxMemory 1GB").unwrap(),
        "config set hz 10 MaxMemory 1GB repl-backlog-size 16777216 repl-backlog-ttl 1067109888"
    );
    for line in [
        "CONFIG SET maxmemory 0",
        "CONFIG SET maxmemory 64gb",
        "CONFIG SET maxmemory 1tb",
        "CONFIG SET maxmemory 1mb hz",
        "CONFIG SET save maxmemory 1mb hz",
    ] {
        assert_eq!(extended(line), None, "{line}");
    }
}

proptest! {
    #[test]
    fn no_sequence_of_limits_goes_below_the_own_size_or_keeps_changing_it(
        own in 16 * KIB..300 * MIB,
        limits in prop::collection::vec(0..20_000_u64, 1..6),
    ) {
        prop_assume!(own.div_ceil(KIB) != KIB);
        let mut backlog = server(0, 0, STOCK_TTL);
        backlog.parameters.size = own;
        for limit in limits {
            fit(&mut backlog, limit);
            let Parameters { size, ttl } = backlog.parameters;
            prop_assert!(size >= own && (ttl == 0 || (TTL_BASE..1 << 31).contains(&ttl)));
            prop_assert!(limit == 0 || size < (own + KIB).max(limit * MIB / 64 + 1));
            prop_assert_eq!(backlog.fitted().size, size);
        }
    }
}
