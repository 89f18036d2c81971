//! Limits how many bytes a tail or a base reader buffers.

use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, TAIL_PREFETCH_BYTES, TAIL_WINDOW_BYTES};

/// How far a reader may get ahead of its consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadAhead {
    /// The HTTP/2 window of the reader's connection.
    pub(crate) window_bytes: u32,
    /// The maximum number of verified bytes that a tail queues.
    pub(crate) prefetch_bytes: usize,
    /// Whether a tail uses several connections. They share twice the window.
    pub(crate) has_lanes: bool,
}

impl ReadAhead {
    pub(crate) const LARGE: ReadAhead = ReadAhead {
        window_bytes: TAIL_WINDOW_BYTES,
        prefetch_bytes: TAIL_PREFETCH_BYTES,
        has_lanes: false,
    };
    /// Allows 160 MiB a second at a round trip of 100 ms.
    pub(crate) const DISTANT: ReadAhead = ReadAhead {
        window_bytes: 8 * TAIL_WINDOW_BYTES,
        ..ReadAhead::LARGE
    };
    pub(crate) const SMALL: ReadAhead = ReadAhead {
        window_bytes: ENTRY_PAYLOAD_BYTES_MAX as u32,
        prefetch_bytes: ENTRY_PAYLOAD_BYTES_MAX / 2,
        has_lanes: false,
    };
}
