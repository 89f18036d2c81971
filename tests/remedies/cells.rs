//! Problems of the cells.
