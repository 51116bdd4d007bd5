//! Scheduler tests: random schedules, and rules that the transcripts do not cover.

use std::{collections::BTreeMap, time::Duration};

use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};
use world::Time;

use super::{Effect, Event, Limits, Rules, Scheduler, Sizes, WorkerNo};
use crate::{data::input::plan::NodeNo, protocol::task::Task};

pub(super) const LIMITS: Limits = Limits {
    rules: Rules::Current,
    attempts: (4, 4),
    worker_timeout: Duration::from_secs(10),
    min_worker_timeout: Duration::from_secs(10),
    no_workers_timeout: Duration::from_secs(30),
    skip: (0, 0),
    backups: (true, true),
    lone_backups: (false, false),
    backup_delay: Duration::from_secs(2),
    locality_delay: Duration::from_secs(1),
    early_percent: 101,
};
const A: WorkerNo = WorkerNo(0);
const B: WorkerNo = WorkerNo(1);

pub(super) fn at(seconds: u64) -> Time {
    Time::ZERO + Duration::from_secs(seconds)
}

fn joined(worker: WorkerNo, slots: u32) -> Event {
    Event::Joined { worker, incarnation: 1, slots, node: None }
}

fn done(worker: WorkerNo, task: Task, attempt: u32) -> Event {
    Event::Done { worker, task, attempt, sizes: Sizes::new(&[1; 8]) }
}

/// Delivers regular ticks from `from` to `to` and returns all effects.
fn run_ticks(scheduler: &mut Scheduler, from: Time, to: Time) -> Vec<Effect> {
    let quarters = to.since(from).as_millis() as u32 / 250;
    let tick = |quarter| from + Duration::from_millis(250) * quarter;
    (1..=quarters).flat_map(|quarter| scheduler.handle(tick(quarter), Event::Tick)).collect()
}

fn failed(worker: WorkerNo, task: Task, attempt: u32) -> Event {
    let (reason, lost) = ("bad disk".to_owned(), Vec::new());
    Event::Failed { worker, task, attempt, reason, lost, record: None }
}

fn started(effects: &[Effect]) -> Vec<(WorkerNo, Task, u32)> {
    let start = |effect: &Effect| match effect {
        Effect::Start { worker, task, attempt, .. } => Some((*worker, *task, *attempt)),
        _ => None,
    };
    effects.iter().filter_map(start).collect()
}

#[test]
fn job_without_workers_times_out() {
    let mut scheduler = Scheduler::new(vec![vec![]], 1, LIMITS);
    assert!(scheduler.handle(at(1), Event::Tick).is_empty());
    assert!(run_ticks(&mut scheduler, at(1), at(30)).is_empty());
    let over = run_ticks(&mut scheduler, at(30), at(31));
    assert!(matches!(over[..], [Effect::GiveUp { task: None, .. }]));
}

#[test]
fn worker_timeout_grows_with_job_age() {
    let limits = Limits { min_worker_timeout: Duration::from_secs(2), ..LIMITS };
    for (since, timeout) in [(1, 2), (20, 5), (100, 10)] {
        let mut scheduler = Scheduler::new(vec![vec![]; 2], 1, limits);
        scheduler.handle(at(since), joined(A, 1));
        scheduler.handle(at(since), joined(B, 1));
        let last = at(since + timeout) - Duration::from_millis(500);
        scheduler.handle(last, Event::Heartbeat { worker: B });
        assert_eq!(scheduler.handle(last, Event::Tick), []);
        // The timeout, a quarter of the job's age, has grown a little meanwhile.
        scheduler.handle(at(since + timeout + 2), Event::Heartbeat { worker: B });
        run_ticks(&mut scheduler, last, at(since + timeout + 2));
        assert_eq!(scheduler.live_workers().collect::<Vec<_>>(), [B], "after {since} s");
    }
}

#[test]
fn coordinator_pause_keeps_workers() {
    let limits = Limits { min_worker_timeout: Duration::from_secs(2), ..LIMITS };
    // Long and short pauses, in young and old jobs.
    for (since, stop) in [(3, 3600), (3, 2), (3, 1), (100, 3600), (100, 11)] {
        let mut scheduler = Scheduler::new(vec![vec![]; 3], 1, limits);
        scheduler.handle(at(since), joined(A, 1));
        scheduler.handle(at(since), joined(B, 1));
        run_ticks(&mut scheduler, at(since), at(since + 1));
        let now = at(since + 1 + stop);
        assert_eq!(scheduler.handle(now, Event::Tick), [], "{stop} s after {since} s");
        assert_eq!(scheduler.workers(), 2, "{stop} s after {since} s");
        // A worker that stays silent after the pause is still lost.
        let later = now + Duration::from_secs(10);
        scheduler.handle(later, Event::Heartbeat { worker: B });
        run_ticks(&mut scheduler, now, later);
        assert_eq!(scheduler.live_workers().collect::<Vec<_>>(), [B], "{stop} s after {since} s");
    }
}

#[test]
fn pause_extends_no_workers_timeout() {
    let mut scheduler = Scheduler::new(vec![vec![]], 1, LIMITS);
    scheduler.handle(at(1), Event::Tick);
    assert_eq!(scheduler.handle(at(3600), Event::Tick), []);
    assert_eq!(started(&scheduler.handle(at(3601), joined(A, 1))), [(A, Task::Map(0), 0)]);
}

#[test]
fn worker_losses_have_their_own_limit() {
    for gone in [Event::Left { worker: A }, Event::Lost { worker: A }] {
        let mut scheduler = Scheduler::new(vec![vec![]], 1, LIMITS);
        let mut ends = None;
        for time in 1..100 {
            if started(&scheduler.handle(at(time), joined(A, 1))).is_empty() {
                break;
            }
            ends = scheduler.handle(at(time), gone.clone()).pop();
        }
        match (&gone, ends) {
            // An orderly shutdown does not count against the task.
            (Event::Left { .. }, ends) => assert_eq!(ends, None),
            (_, Some(Effect::GiveUp { task: Some(Task::Map(0)), attempts: 16, reason })) => {
                assert!(reason.contains("its worker was lost"), "{reason}");
                // The journal digest covers the reason.
                assert!(reason.ends_with(", as those before: perhaps it uses up their memory"));
                assert!(super::explain_give_up(&reason).contains("may be exhausting"));
            }
            (_, ends) => panic!("{ends:?}"),
        }
    }
    // Failures are counted separately from losses.
    let mut scheduler = Scheduler::new(vec![vec![]], 1, LIMITS);
    for attempt in 0..7 {
        let time = at(u64::from(attempt));
        assert_eq!(
            started(&scheduler.handle(time, joined(A, 1))).len(),
            (attempt + 1) as usize % 2
        );
        let event = match attempt % 2 {
            0 => failed(A, Task::Map(0), attempt),
            _ => Event::Lost { worker: A },
        };
        let given_up = scheduler.handle(time, event);
        let is_over = given_up.iter().any(|one| matches!(one, Effect::GiveUp { .. }));
        assert_eq!(is_over, attempt == 6, "{attempt}");
    }
}

#[test]
fn sources_omit_empty_outputs() {
    let mut scheduler = Scheduler::new(vec![vec![]; 2], 2, LIMITS);
    scheduler.handle(at(0), joined(A, 2));
    let sizes = Sizes::new(&[0, 64]);
    scheduler.handle(at(0), Event::Done { worker: A, task: Task::Map(0), attempt: 0, sizes });
    scheduler.handle(at(0), done(A, Task::Map(1), 0));
    assert_eq!(scheduler.sources(0), [(A, 1, 0, 1)]);
    assert_eq!(scheduler.sources(1), [(A, 0, 0, 64), (A, 1, 0, 1)]);
}

#[test]
fn most_maps_run_locally() {
    // Each input is on three of eight hosts, and each host has a worker with two slots.
    let hosts =
        (0..400_u32).map(|map| (0..3).map(|copy| NodeNo((map * 7 + copy * 3) % 8)).collect());
    let mut scheduler = Scheduler::new(hosts.collect(), 1, LIMITS);
    let mut running: Vec<(WorkerNo, Task, u32)> = Vec::new();
    let take = |running: &mut Vec<_>, effects: Vec<Effect>| running.extend(started(&effects));
    for node in 0..8 {
        let (worker, node) = (WorkerNo(node), Some(NodeNo(node)));
        let joined = Event::Joined { worker, incarnation: 1, slots: 2, node };
        take(&mut running, scheduler.handle(at(0), joined));
    }
    let mut second = 0;
    while scheduler.counts().0 < 400 {
        second += 1;
        for (worker, task, attempt) in std::mem::take(&mut running) {
            take(&mut running, scheduler.handle(at(second), done(worker, task, attempt)));
        }
        take(&mut running, scheduler.handle(at(second), Event::Tick));
    }
    let stats = scheduler.stats();
    assert!(stats.local >= 360, "{stats:?}");
}

#[test]
fn at_most_a_quarter_is_excluded() {
    let mut scheduler =
        Scheduler::new(vec![vec![]; 40], 1, Limits { attempts: (100, 1), ..LIMITS });
    let mut bad = Vec::new();
    for worker in 0..8 {
        let effects = scheduler.handle(at(0), joined(WorkerNo(worker), 1));
        bad.extend(started(&effects).into_iter().filter(|start| start.0.0 < 4));
    }
    for _ in 0..40 {
        for (worker, task, attempt) in std::mem::take(&mut bad) {
            let failed = failed(worker, task, attempt);
            bad.extend(started(&scheduler.handle(at(1), failed)).into_iter().filter(|s| s.0.0 < 4));
        }
    }
    assert_eq!(scheduler.excluded().count(), 2);
}

#[test]
fn last_excluded_worker_is_readmitted() {
    let mut scheduler =
        Scheduler::new(vec![vec![]; 40], 1, Limits { attempts: (100, 1), ..LIMITS });
    let mut pushed = Vec::new();
    for worker in 0..4 {
        pushed.extend(started(&scheduler.handle(at(0), joined(WorkerNo(worker), 1))));
    }
    while let Some((_, task, attempt)) = pushed.iter().copied().find(|start| start.0 == A) {
        pushed = started(&scheduler.handle(at(1), failed(A, task, attempt)));
    }
    assert_eq!(scheduler.excluded().collect::<Vec<_>>(), [A]);
    for worker in 1..4 {
        let effects = scheduler.handle(at(2), Event::Lost { worker: WorkerNo(worker) });
        let starts = started(&effects);
        assert_eq!(starts.iter().filter(|start| start.0 == A).count(), usize::from(worker == 3));
    }
    assert_eq!(scheduler.excluded().count(), 0);
}

#[test]
fn backup_avoids_slow_workers() {
    const C: WorkerNo = WorkerNo(2);
    for (took, chosen) in [(40, B), (10, A)] {
        let mut scheduler = Scheduler::new(vec![vec![]; 6], 1, LIMITS);
        for worker in [A, B, C] {
            scheduler.handle(at(0), joined(worker, 1));
        }
        scheduler.handle(at(10), done(B, Task::Map(1), 0));
        if took == 10 {
            scheduler.handle(at(10), done(A, Task::Map(0), 0));
            scheduler.handle(at(20), done(A, Task::Map(4), 0));
        }
        for (now, map) in [(20, 3), (30, 4), (40, 5)] {
            scheduler.handle(at(now), done(B, Task::Map(map), 0));
        }
        scheduler.handle(at(40), done(A, Task::Map(0), 0));
        scheduler.handle(at(40), done(A, Task::Map(5), 0));
        assert_eq!(scheduler.counts().0, 5);
        // The last map hangs.
        scheduler.handle(at(40), Event::Heartbeat { worker: C });
        let backup = started(&scheduler.handle(at(40), Event::Tick));
        assert_eq!(backup, [(chosen, Task::Map(2), 1)], "{took} s");
    }
}

#[test]
fn rerun_map_stays_accepted() {
    let mut scheduler = Scheduler::new(vec![vec![]; 2], 1, LIMITS);
    scheduler.handle(at(0), joined(A, 1));
    assert!(!scheduler.was_accepted(Task::Map(0)));
    scheduler.handle(at(1), done(A, Task::Map(0), 0));
    scheduler.handle(at(2), Event::Lost { worker: A });
    assert_eq!(started(&scheduler.handle(at(3), joined(B, 1))), [(B, Task::Map(0), 1)]);
    assert!(scheduler.was_accepted(Task::Map(0)) && !scheduler.was_accepted(Task::Map(1)));
}

#[test]
fn written_part_survives_worker_loss() {
    let mut scheduler = Scheduler::new(vec![vec![]], 1, LIMITS);
    scheduler.handle(at(0), joined(A, 1));
    scheduler.handle(at(0), joined(B, 1));
    scheduler.handle(at(1), done(A, Task::Map(0), 0));
    let effects = scheduler.handle(at(2), done(A, Task::Reduce(0), 0));
    assert!(effects.contains(&Effect::Commit { task: Task::Reduce(0), attempt: 0 }), "{effects:?}");
    assert!(
        started(&scheduler.handle(at(3), Event::Lost { worker: A }))
            .iter()
            .all(|s| s.1 != Task::Reduce(0))
    );
    let over = scheduler.handle(at(4), Event::Committed { task: Task::Reduce(0), attempt: 0 });
    // The lost map is no longer needed.
    assert_eq!(over, [Effect::Finished]);
}

proptest! {
    /// Workers join, leave and fail at random. As long as some attempts succeed, the job finishes,
    /// no worker exceeds its slots, and exactly one attempt of each reduce is accepted.
    #[test]
    fn random_schedules_finish_within_slots(
        choices in prop::collection::vec((any::<u8>(), 0_u8..12), 0..300),
        rules in prop::sample::select(vec![Rules::Version6, Rules::Current]),
    ) {
        let limits = Limits { rules, attempts: (u32::MAX, u32::MAX), ..LIMITS };
        let mut scheduler = Scheduler::new(vec![vec![]; 5], 3, limits);
        let mut running: BTreeMap<WorkerNo, Vec<(Task, u32)>> = BTreeMap::new();
        let mut commits: Vec<(Task, u32)> = Vec::new();
        let mut accepted: BTreeMap<Task, u32> = BTreeMap::new();
        let mut finished = false;
        let tail = (0..300).map(|step| (step as u8, 9));
        for (step, (choice, kind)) in choices.into_iter().chain(tail).enumerate() {
            let worker = WorkerNo(u32::from(choice) % 3);
            let held = running.entry(worker).or_default();
            let event = match kind {
                0 => {
                    held.clear();
                    Event::Lost { worker }
                }
                1 if !held.is_empty() => {
                    let (task, attempt) = held.remove(0);
                    let lost = vec![(u32::from(choice) % 5, u32::from(choice) / 5 % 3)];
                    Event::Failed { worker, task, attempt, reason: String::new(), lost, record: None }
                }
                10 => Event::Tick,
                // A late or duplicate result, or one for an attempt that never existed.
                11 => {
                    let (task, attempt) =
                        (Task::Reduce(u32::from(choice) % 4), u32::from(choice) % 5);
                    // The result may match a running attempt, which then ends.
                    held.retain(|one| *one != (task, attempt));
                    done(worker, task, attempt)
                }
                _ if !commits.is_empty() => {
                    let (task, attempt) = commits.remove(0);
                    Event::Committed { task, attempt }
                }
                _ if !held.is_empty() => {
                    let (task, attempt) = held.remove(0);
                    done(worker, task, attempt)
                }
                _ => joined(worker, 2),
            };
            let now = Time::ZERO + Duration::from_millis(step as u64 * 100);
            for effect in scheduler.handle(now, event) {
                match effect {
                    Effect::Start { worker, task, attempt, .. } => {
                        let held = running.entry(worker).or_default();
                        held.push((task, attempt));
                        let reduces_wait = rules == Rules::Current && !scheduler.are_maps_done();
                        let has_slot = |(task, _): &&(Task, u32)| matches!(task, Task::Map(_)) || !reduces_wait;
                        prop_assert!(held.iter().filter(has_slot).count() <= 2);
                    }
                    Effect::Cancel { worker, task, attempt } => {
                        running.entry(worker).or_default().retain(|one| *one != (task, attempt));
                    }
                    Effect::Commit { task, attempt } => commits.push((task, attempt)),
                    Effect::Accept { task, .. } => *accepted.entry(task).or_default() += 1,
                    Effect::Finished => finished = true,
                    Effect::Withdraw { .. } => prop_assert!(false, "no attempt is queued"),
                    Effect::GiveUp { .. } => prop_assert!(false, "gave up"),
                }
            }
        }
        prop_assert!(finished);
        prop_assert_eq!(scheduler.counts().1, 3);
        for reduce in 0..3 {
            prop_assert_eq!(accepted.get(&Task::Reduce(reduce)), Some(&1));
        }
    }
}
