//! Defines the options for placing leaders.
