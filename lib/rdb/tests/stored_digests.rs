//! An RDB file must still get the digest that earlier versions stored with their bases and archives.

use crate::common::read;

/// Files of real servers, each with a value of every type, and their digests as the first release computed them.
const STORED: [(&str, &[u8], &str); 4] = [
    (
        "redis-7.0",
        include_bytes!("files/redis-7.0.rdb"),
        "d3435bdd9bf347935753bb9f191ab8cc",
    ),
    (
        "redis-7.4.1",
        include_bytes!("files/redis-7.4.1.rdb"),
        "f12fe49f4cdf13f5354c71714d3a8cdb",
    ),
    (
        "redis-8.2.3",
        include_bytes!("files/redis-8.2.3.rdb"),
        "072968dd4c0bc7579b78d8d1fe740c45",
    ),
    (
        "valkey-9.1.2",
        include_bytes!("files/valkey-9.1.2.rdb"),
        "924c63cd63c56857317b31820c530b87",
    ),
];

#[test]
fn digests_equal_those_of_the_first_release() {
    for (name, rdb, digest) in STORED {
        for chunk_bytes in [1, rdb.len()] {
            assert_eq!(read(rdb, chunk_bytes).digest.to_string(), digest, "{name}");
        }
    }
}
