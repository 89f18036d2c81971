//! Tests that a read replica keeps its server a replica, and never asks for the lease.

use super::*;

fn read_replica() -> Takeover {
    let mut core = core();
    core.is_read_replica = true;
    core
}

#[test]
fn a_read_replica_keeps_inspecting_a_server_that_could_take_over() {
    read_replica().play(&[
        (Event::Started, "look"),
        (inspected(replica(51, 2, 500)), "wait"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 500)), "wait"),
    ]);
}

#[test]
fn a_read_replica_demotes_the_last_master_only_once_another_cell_has_taken_over() {
    let last_master = || inspected(master(50, 2, Some((1, 0)), 500));
    let taken_over = last_writer(record(2, 51, 500), &[(1, 0), (2, 0), (3, 500)], 600);
    read_replica().play(&[
        (Event::Started, "look"),
        (last_master(), "describe"),
        (described(served_by(50)), "wait"),
        (Event::Done, "look"),
        (last_master(), "describe"),
        (described(taken_over), "demote"),
        (Event::Done, "look"),
        (inspected(replica(50, 3, 600)), "wait"),
    ]);
}

/// The warning about a failed step lasts until then.
#[test]
fn a_read_replica_has_no_step_left_only_once_its_server_is_a_replica() {
    let mut core = read_replica();
    core.play(&[
        (Event::Started, "look"),
        (Event::Failed("connection refused".into()), "wait"),
    ]);
    assert!(!core.serves_reads());
    core.play(&[(Event::Done, "look"), (inspected(replica(51, 2, 500)), "wait")]);
    assert!(core.serves_reads());
}

#[test]
fn a_read_replica_refuses_a_foreign_server() {
    read_replica().play(&[
        (Event::Started, "look"),
        (inspected(master(60, 9, None, 70)), "describe"),
        (described(served_by(50)), "refused"),
    ]);
}
