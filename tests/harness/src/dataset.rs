//! Summarizes datasets, and formats times for `redoubt`.

use crate::{Server, exec, try_query};
use redoubt_rdb::{RdbReader, Summary};
use redoubt_types::WallTime;
use std::path::Path;

/// Returns the summary of an RDB file.
pub fn summary(rdb: &Path) -> Summary {
    let mut reader = RdbReader::new();
    reader
        .feed(&std::fs::read(rdb).expect("an RDB"))
        .expect("an RDB that can be read");
    reader.finish().expect("a whole RDB")
}

/// Returns the summary of a server's dataset, including expired keys.
pub async fn server_summary(server: &Server) -> Summary {
    let mut conn = server.connect().await;
    exec(&mut conn, "SAVE").await;
    let dir = try_query(&mut conn, ("CONFIG", "GET", "dir")).await;
    let (_, dir): (String, String) = dir.expect("its directory");
    summary(&Path::new(&dir).join("dump.rdb"))
}

/// Formats a time as an argument for `redoubt`.
pub fn format_time(at: WallTime) -> String {
    let date = std::process::Command::new("date")
        .args(["-u", "+%Y-%m-%dT%H:%M:%S", "-d", &format!("@{}", at.ms() / 1000)])
        .output()
        .expect("date runs");
    let seconds = String::from_utf8(date.stdout).expect("a date is text");
    format!("{}.{:03}Z", seconds.trim(), at.ms() % 1000)
}
