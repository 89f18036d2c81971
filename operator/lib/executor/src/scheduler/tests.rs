use super::*;
use Weight::{Critical, High, Low, Normal};
use proptest::collection::vec;
use proptest::prelude::*;

/// One attempt to run a command: its arrival time, its weight (priority), its target, and its duration. Times are in milliseconds.
type Job = (u64, Weight, u32, u64);

const STEP: u64 = 50;
const HANG_TIME: u64 = 2000;

/// Runs the jobs on a simulated clock, checks the limits at each step, and returns when each job started.
fn start_times(slots: usize, connections: usize, jobs: &[Job]) -> Vec<u64> {
    let mut scheduler = Scheduler::new(slots, connections);
    let (mut indexes, mut start_times) = (BTreeMap::new(), BTreeMap::new());
    let mut ends = BTreeMap::<u64, Vec<Ticket>>::new();
    for ms in (0..1_000_000).step_by(STEP as usize) {
        let now = BootTime::new(Duration::from_millis(ms));
        for (index, (_, weight, target, _)) in jobs.iter().enumerate().filter(|(_, job)| job.0 == ms) {
            indexes.insert(scheduler.enqueue(now, *weight, &target.to_string()), index);
        }
        // A job that takes no time ends within its step.
        ends.entry(ms).or_default();
        while let Some(ended) = ends.remove(&ms) {
            ended.into_iter().for_each(|ticket| scheduler.remove(now, ticket));
            for ticket in scheduler.admit(now) {
                let index = indexes[&ticket];
                assert_eq!(start_times.insert(index, ms), None, "job {index} started twice");
                ends.entry(ms + jobs[index].3).or_default().push(ticket);
            }
            check_limits(&scheduler);
        }
        if start_times.len() == jobs.len() && ends.is_empty() {
            assert!(scheduler.waiting.is_empty() && scheduler.running.is_empty());
            assert_eq!(scheduler.suspects(now.plus(SUSPECT_TIME)), 0);
            return start_times.into_values().collect();
        }
    }
    panic!("a job starved");
}

fn check_limits(scheduler: &Scheduler) {
    let (mut lanes, mut slots) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, usize>::new());
    for running in scheduler.running.values() {
        *lanes.entry(&running.lane).or_default() += 1;
        *slots.entry(running.lane.weight).or_default() += usize::from(running.has_slot);
    }
    assert!(lanes.values().all(|n| *n <= scheduler.connections_max));
    assert!(slots.values().all(|n| *n <= scheduler.slots_max.div_ceil(2)));
    assert!(slots.values().sum::<usize>() <= scheduler.slots_max);
}

#[test]
fn each_job_starts_at_the_expected_time() {
    // Each row holds a situation, the number of slots, the jobs, and their expected start times. Each lane (a pair of a target and a
    // weight) has two connections.
    let rows: &[(&str, usize, &[Job], &[u64])] = &[
        (
            "more weight goes first",
            1,
            &[
                (0, Low, 1, 50),
                (0, Normal, 2, 50),
                (0, High, 3, 50),
                (0, Critical, 4, 50),
            ],
            &[150, 100, 50, 0],
        ),
        (
            "waiting counts as weight",
            1,
            &[(0, High, 1, 200), (0, Low, 2, 50), (150, Normal, 3, 50)],
            &[0, 200, 250],
        ),
        (
            "a weight leaves slots to the others",
            2,
            &[(0, Critical, 1, 100), (0, Critical, 2, 50), (0, Low, 3, 50)],
            &[0, 100, 0],
        ),
        (
            "a full lane stops only its own weight",
            8,
            &[
                (0, Low, 1, HANG_TIME),
                (0, Low, 1, HANG_TIME),
                (0, Low, 1, 50),
                (50, High, 1, 50),
            ],
            &[0, 0, HANG_TIME, 50],
        ),
        (
            "a slow try loses its slot",
            1,
            &[(0, Low, 1, HANG_TIME), (0, Low, 2, 50)],
            &[0, 250],
        ),
        (
            "a suspect takes no slot",
            1,
            &[
                (0, Low, 1, HANG_TIME),
                (3000, Critical, 1, HANG_TIME),
                (3000, Low, 2, 50),
            ],
            &[0, 3000, 3000],
        ),
        (
            "a quick try clears a suspect",
            1,
            &[
                (0, Low, 1, 300),
                (400, Low, 1, 50),
                (500, Low, 1, 50),
                (500, Low, 2, 50),
            ],
            &[0, 400, 500, 550],
        ),
        (
            "more targets hang than there are slots",
            1,
            &[
                (0, Low, 1, HANG_TIME),
                (0, Low, 2, HANG_TIME),
                (0, Low, 3, HANG_TIME),
                (0, Low, 4, 50),
            ],
            &[0, 250, 500, 500],
        ),
    ];
    for (situation, slots, jobs, expected) in rows {
        assert_eq!(start_times(*slots, 2, jobs), *expected, "{situation}");
    }
}

#[test]
fn polls_of_a_healthy_target_overtake_two_hundred_hung_targets() {
    let hung = (0..400).map(|n| (0, Low, 1 + n / 2, HANG_TIME));
    let jobs: Vec<Job> = hung.chain([(0, Low, 0, 0); 100]).collect();
    assert_eq!(start_times(32, 8, &jobs)[400..], [500; 100]);
}

fn weights() -> impl Strategy<Value = Weight> {
    proptest::sample::select(Weight::ALL.to_vec())
}

fn times(end: u64) -> impl Strategy<Value = u64> {
    (0..end / STEP).prop_map(|steps| steps * STEP)
}

proptest! {
    #[test]
    fn a_healthy_target_waits_at_most_half_a_second(
        slots in 1..6_usize,
        connections in 1..4_usize,
        others in vec((times(500), weights(), 1..20_u32, prop_oneof![times(400), Just(HANG_TIME)]), 0..60),
        healthy in vec((times(1000), weights(), Just(0), Just(0)), 1..10),
    ) {
        let start_times = start_times(slots, connections, &[&others[..], &healthy[..]].concat());
        for (job, start) in healthy.iter().zip(&start_times[others.len()..]) {
            prop_assert!(start - job.0 <= 500, "{job:?} started at {start}");
        }
    }

    #[test]
    fn a_higher_weight_goes_first_and_no_job_starves(arrivals in vec((times(600), weights()), 2..10)) {
        let jobs: Vec<Job> = arrivals.iter().zip(0..).map(|((arrival, weight), n)| (*arrival, *weight, n, STEP)).collect();
        let start_times = start_times(1, 1, &jobs);
        for (job, start) in jobs.iter().zip(&start_times) {
            for (other, other_start) in jobs.iter().zip(&start_times) {
                let is_heavier = job.1 > other.1 && job.0 <= other.0;
                let is_much_older = job.0 + 300 < other.0;
                prop_assert!(start < other_start || !(is_heavier || is_much_older), "{other:?} overtook {job:?}");
            }
        }
    }
}
