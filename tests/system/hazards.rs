//! Tests the hazards of docs/internals/hazards.md with real processes. The program `guarantees` has those of appends, leases and settings.

mod barrier;
mod busy_server;
mod capture;
mod clocks;
mod corruption;
mod disk;
mod idle_clients;
mod lineage;
mod min_replicas;
mod miscounts;
mod next_server;
mod nodes;
mod other_data;
mod outage;
mod restart;
mod retry;
mod set_repl;
mod slow_server;
mod unguarded_clients;
mod unreplicated;
mod versions;
mod wrong_peers;
mod wrong_replication;
