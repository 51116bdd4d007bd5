//! Feeds looks and notes to a tracker.

use world::notes::{Note, Topic};

use super::*;

const DAY: i64 = 86_400;

#[derive(Default)]
struct Leader {
    tracker: Tracker,
    sightings: Sightings,
    time: i64,
}

impl Leader {
    /// Looks 5 s later. `seen` has `code/subject` between spaces, or `?` during an outage.
    fn look(&mut self, seen: &str) -> Vec<String> {
        self.time += 5;
        let began = |(code, subject): (&str, &str)| {
            let fault = Fault { code: code.into(), subject: subject.into(), ..Fault::default() };
            Event::began(self.time, &format!("text at {}", self.time), fault)
        };
        let problems = seen.split(' ').filter_map(|it| it.split_once('/')).map(began).collect();
        let subjects =
            ["1", "2"].map(|it| (it.to_owned(), !seen.contains(&format!("server_down/{it}"))));
        let look = Look {
            problems,
            is_complete: seen != "?",
            subjects: subjects.into(),
            ..Look::default()
        };
        let now = (Time::ZERO + Duration::from_secs(self.time.unsigned_abs()), self.time);
        let mut changes = self.sightings.changes(&self.tracker, &look, now);
        changes.retain(|event| self.record(event) && event.problem.is_some());
        let describe = |it: &Event| {
            format!(
                "{}{}",
                if it.kind == Event::BEGAN { '+' } else { '-' },
                it.problem.as_ref().unwrap().code
            )
        };
        changes.iter().map(describe).collect()
    }

    fn record(&mut self, event: &Event) -> bool {
        self.tracker.admits(event).then(|| self.tracker.apply(event)).is_some()
    }
}

#[test]
fn problems_begin_and_end_by_the_table() {
    for (looks, expected) in [
        (&["a/1", "", "a/1", "", "a/2"][..], &[][..]),
        (&["a/1", "a/1", "a/1", "", "a/1", ""], &["+a"]),
        (&["a/1", "a/1", "", ""], &["+a", "-a"]),
        (&["a/1 a/2", "a/1 a/2", "a/2", "a/2"], &["+a", "+a", "-a"]),
        (&["a/1", "a/1", "?", "?", "", "?", ""], &["+a"]),
        (
            &["disk_full/1", "disk_full/1", "server_down/1", "server_down/1", "server_down/1"],
            &["+disk_full", "+server_down"],
        ),
        (
            &["disk_full/1", "disk_full/1", "server_down/2", "server_down/2"],
            &["+disk_full", "-disk_full", "+server_down"],
        ),
    ] {
        let mut leader = Leader::default();
        let changes: Vec<String> = looks.iter().flat_map(|seen| leader.look(seen)).collect();
        assert_eq!(changes, expected, "{looks:?}");
    }
}

#[test]
fn new_leader_repeats_no_problem_and_ends_it() {
    let mut old = Leader::default();
    assert_eq!([old.look("a/1"), old.look("a/1")].concat(), ["+a"]);
    let stored = serde_json::to_vec(&old.tracker).unwrap();
    let mut new = Leader { tracker: serde_json::from_slice(&stored).unwrap(), ..Leader::default() };
    assert_eq!(["a/1", "a/1", "", ""].map(|seen| new.look(seen)).concat(), ["-a"]);
}

#[test]
fn flapping_at_any_pace_adds_few_events() {
    for half_period in [2, 3, 10, 100, 1000, 3000] {
        let (mut leader, mut count) = (Leader::default(), 0);
        while leader.time < 7 * DAY {
            count +=
                leader.look(if leader.time / 5 / half_period % 2 == 0 { "a/1" } else { "" }).len();
        }
        assert!(count <= 7 * 16 + 24, "{count} events at {half_period}");
        let end = (0..DAY / 5).flat_map(|_| leader.look("")).count();
        assert!(leader.tracker.open.is_empty() && end <= 1);
    }
}

#[test]
fn many_subjects_of_one_code_leave_room_for_others() {
    let mut leader = Leader::default();
    let mounts: Vec<String> = (0..500).map(|it| format!("mount_waiting/{it}")).collect();
    let seen = mounts.join(" ") + " disk_full/1";
    let changes = [leader.look(&seen), leader.look(&seen)].concat();
    assert_eq!((changes.len(), &*changes[MAX_OPEN_OF_CODE]), (MAX_OPEN_OF_CODE + 1, "+disk_full"));
}

#[test]
fn machine_with_many_disks_leaves_room_for_another() {
    let mut leader = Leader::default();
    let mut record = |machine: &str, disk: usize| {
        let fault = Fault {
            subject: format!("{machine}{disk}"),
            machine: Some(machine.into()),
            ..Fault::default()
        };
        leader.record(&Event::began(0, "", fault))
    };
    assert_eq!((0..50).filter(|disk| record("a", *disk)).count(), MAX_OPEN_OF_CODE);
    assert!(record("b", 0));
}

#[test]
fn notes_of_faults_are_limited_also_after_a_wrong_clock() {
    let mut leader = Leader::default();
    let mut count = |topic, start: i64| {
        let note = |time| Event::from(Note { time, topic, by: None, text: String::new() });
        (start..start + DAY).step_by(10).filter(|time| leader.record(&note(*time))).count()
    };
    assert_eq!(count(Topic::Volume, 0), 8640);
    assert_eq!(count(Topic::Election, 365 * DAY), 30 + 95);
    assert_eq!(count(Topic::Election, 0), 30 + 95);
}

#[test]
fn text_is_one_short_line_that_survives_storing() {
    let text = format!("a\nb\u{1b}[31m{}", "\u{e9}".repeat(1000));
    let fault = Fault { subject: text.clone(), remedy: text.clone(), ..Fault::default() };
    let began = Event::began(0, &text, fault);
    assert!(began.summary.starts_with("a b [31m") && began.encode().len() < 1100);
    for event in [began.ended(Ending::Gone, 1, 2), began] {
        assert_eq!(Event::decode(&event.encode()), Some(event));
    }
}

#[test]
fn elections_are_frequent_from_six_in_a_quarter_of_an_hour() {
    for (count, pause, later, is_frequent) in [
        (5, 14, 0, false),
        (6, 14, 0, true),
        (6, 14, 900, false),
        (6, 1, 0, false),
        (6, 200, 0, false),
        (300, 14, 0, true),
        (300, 14, 1800, false),
    ] {
        let mut tracker = Tracker::default();
        for time in (0..count).map(|it| it * pause) {
            let election = Event { time, kind: "election".to_owned(), ..Event::default() };
            tracker.admits(&election).then(|| tracker.apply(&election));
        }
        let now = (count - 1) * pause + later;
        assert_eq!(tracker.has_frequent_elections(now), is_frequent, "{count} {pause} {later}");
    }
}
