//! Problems of the shards.
