//! Problems of the data.
