//! Defines the datasets.

use clap::ValueEnum;

/// The approximate memory that a server needs for a key, apart from its value.
const KEY_BYTES: u64 = 100;

/// The size of a dataset in a server's memory. The discriminant counts megabytes.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Size {
    #[value(name = "1mb")]
    Mb1 = 1,
    /// 100,000 small values.
    #[value(name = "20mb")]
    Mb20 = 20,
    #[value(name = "200mb")]
    Mb200 = 200,
    /// Ten million small values.
    #[value(name = "2gb")]
    Gb2 = 2000,
}

/// The size of a value. The discriminant counts bytes.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Values {
    /// 100 bytes.
    Small = 100,
    /// 1,000 bytes.
    Large = 1000,
}

#[derive(Clone, Copy)]
pub(super) struct Dataset {
    pub(super) size: Size,
    pub(super) values: Values,
}

impl Dataset {
    /// Returns all datasets, the smallest first.
    pub(super) fn all() -> impl Iterator<Item = Dataset> {
        let sizes = Size::value_variants().iter();
        sizes.flat_map(|&size| [Values::Small, Values::Large].map(|values| Dataset { size, values }))
    }

    pub(super) fn value_bytes(self) -> u64 {
        self.values as u64
    }

    pub(super) fn keys(self) -> u64 {
        self.size as u64 * 1_000_000 / (KEY_BYTES + self.value_bytes())
    }
}

impl std::fmt::Display for Dataset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} MB, {} × {} B",
            self.size as u64,
            self.keys(),
            self.value_bytes()
        )
    }
}
