//! One set of nodes carries many journals. Each journal keeps its guarantees, even when other journals are in trouble.

mod catalog;
mod cells;
mod chaos;
mod leaders;
mod ledger;
mod load;
mod neighbours;
mod threads;

use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Node flags that make the journal `default` use files as small as the files of a named journal.
const SMALL_FILES: &str = "--editlog-bytes 4MiB --reserve-bytes 8MiB";

fn names(numbers: std::ops::Range<u64>) -> Vec<String> {
    numbers.map(|n| format!("shop-{n}")).collect()
}
