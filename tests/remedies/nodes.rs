//! Problems of the nodes.
