//! Tests that the interfaces, data and programs of earlier releases still work.

mod interfaces;
mod stored;
mod upgrade;
