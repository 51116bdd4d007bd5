//! Finds warnings and advice in the reports of running processes.

use std::collections::BTreeMap;

use client::format_time;
use metrics::catalog;
use monitor::{Conditions, Report, Server, Warning, format};

use super::reports::{Answer, client_name, inodes, number, reported, reporting};
use crate::admin::rows::SessionRow;

/// An observation takes much less than this, and so does not look like a difference of clocks.
const MAX_SKEW_SECONDS: f64 = 60.0;
/// A slower mean sync makes every `fsync` and lock transfer slow.
const MAX_SYNC_SECONDS: f64 = 0.05;
/// Most tasks retry well within this time.
const MAX_FAILING_SECONDS: f64 = 600.0;
const S3_CERTIFICATE_NOTICE_SECONDS: f64 = 7.0 * 86_400.0;
/// The subject of a warning about the observer's own clock.
pub(super) const THIS_MACHINE: &str = "this machine";

/// The time of `conditions` must be from just after the answers.
pub(super) fn all(
    answers: &[Answer<'_>],
    sessions: &[SessionRow],
    conditions: &Conditions,
) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (server, report) in reported(answers) {
        warnings.extend(coordinator_disk(server, report, conditions));
        warnings.extend(fast_half(server, report, conditions));
        warnings.extend(inodes(report).filter_map(|(directory, total, free)| {
            Warning::of_inodes(server, directory, (total, free), conditions)
        }));
        warnings.extend(damaged_disk(server, report, conditions));
        warnings.extend(slow_disk(server, report));
        warnings.extend(failing_task(&server.to_string(), report, conditions));
    }
    for (row, report) in reporting(sessions) {
        warnings.extend(lost_changes(row, report));
        warnings.extend(s3_certificate(row, report));
        warnings.extend(failing_task(&client_name(row), report, conditions));
    }
    warnings.extend(unsaved_files(sessions));
    let times =
        reported(answers).map(|(server, report)| (conditions.place_of(server), report.time));
    warnings.extend(wrong_clocks(times.collect(), conditions.time as f64));
    warnings
}

fn coordinator_disk(server: &Server, report: &Report, conditions: &Conditions) -> Option<Warning> {
    let (directory, size) = report.metrics.numbers(&catalog::COORDINATOR_DISK_SIZE).next()?;
    let free = report.metrics.number(&catalog::COORDINATOR_DISK_FREE, directory)?;
    Warning::of_disk(server, (size as u64, free as u64), conditions)
}

fn fast_half(server: &Server, report: &Report, conditions: &Conditions) -> Option<Warning> {
    let (directory, size) = report.metrics.numbers(&catalog::FAST_DISK_SIZE).next()?;
    let free = report.metrics.number(&catalog::FAST_DISK_FREE, directory)?;
    let mut warning = Warning::of_disk(server, (size as u64, free as u64), conditions)?;
    let summary = warning.summary.replacen("the disk", &format!("the fast half {directory}"), 1);
    warning.summary = format!("{summary} beyond its reserve");
    "remove other programs' files there, or move it to a larger SSD with `plumeria disk set`"
        .clone_into(&mut warning.remedy);
    Some(warning)
}

fn damaged_disk(server: &Server, report: &Report, conditions: &Conditions) -> Option<Warning> {
    let count = number(report, &catalog::DISK_DAMAGE).filter(|it| *it > 0.0)? as u64;
    let time = number(report, &catalog::DISK_DAMAGE_TIME).map(|it| format_time(it as i64));
    let last = time.map(|time| format!(", last at {time}")).unwrap_or_default();
    let directory = report.metrics.numbers(&catalog::DISK_STALL).next().map_or("", |(dir, _)| dir);
    let (place, times) = (conditions.place_of(server), format::count(count, "time"));
    let replace = match conditions.machines.iter().any(|it| it.has(server)) {
        true => format!("run `plumeria disk replace {} --with PATH` on {place}", server.node),
        false => "replace the server".to_owned(),
    };
    let (directory, replace) = match report.metrics.numbers(&catalog::FAST_DISK_SIZE).next() {
        Some((fast, _)) => (
            format!("{directory} or {fast}"),
            format!("{replace}; if the SSD is at fault, move to another with `plumeria disk set`"),
        ),
        None => (directory.to_owned(), replace),
    };
    let warning = Warning::new(
        "damage_repaired",
        &server.to_string(),
        format!(
            "the disk of {server} ({directory} on {place}) has returned damaged data {times}{last}"
        ),
        format!(
            "other copies repair that, but the disk may be failing: check it with smartctl, and if so {replace}"
        ),
    );
    Some(warning.until_acknowledged(format_args!("{count}{last}")))
}

/// The mean time that `report` shows for the syncs on which clients wait.
pub fn mean_sync_seconds(report: &Report) -> Option<f64> {
    let journal = report.metrics.distributions(&catalog::DISK_SYNC_DURATION);
    let logs = journal.filter(|(file, _)| *file == "journal");
    let logs = logs.chain(report.metrics.distributions(&catalog::RAFT_SYNC_DURATION));
    logs.filter_map(|(_, times)| times.mean()).max_by(f64::total_cmp)
}

fn slow_disk(server: &Server, report: &Report) -> Option<Warning> {
    let mean = mean_sync_seconds(report).filter(|it| *it > MAX_SYNC_SECONDS)?;
    let summary = format!("the mean sync on {server} takes {}", format::latency(Some(mean)));
    let remedy = "give the server a faster disk, or one that it does not share".to_owned();
    Some(Warning::new("slow_disk", &server.to_string(), summary, remedy).until_acknowledged(""))
}

fn failing_task(process: &str, report: &Report, conditions: &Conditions) -> Option<Warning> {
    let mut failing = report.metrics.numbers(&catalog::TASK_FAILING);
    let (task, seconds) = failing.find(|(_, seconds)| *seconds >= MAX_FAILING_SECONDS)?;
    let summary =
        format!("`{task}` of {process} has been failing for {}", format::time_span(seconds as u64));
    let cluster = conditions.cluster_argument.as_deref().unwrap_or("CLUSTER");
    let remedy = format!("`plumeria doctor {cluster}` shows the cause");
    Some(Warning::new("task_failing", process, summary, remedy))
}

fn lost_changes(row: &SessionRow, report: &Report) -> Option<Warning> {
    let count = number(report, &catalog::MOUNT_LOST_FILES).filter(|it| *it > 0.0)? as u64;
    let files = format::count(count, "file");
    let summary = format!(
        "{} has lost a session, and with it unsaved changes or locks of {files}",
        client_name(row)
    );
    let remedy =
        "run `plumeria doctor` on its machine, which names the files, and check them".to_owned();
    let warning = Warning::new("changes_lost", &row.location, summary, remedy);
    Some(warning.until_acknowledged(format_args!("{count} {}", row.session)))
}

/// Each mount reports the copies of its whole machine.
fn unsaved_files(sessions: &[SessionRow]) -> impl Iterator<Item = Warning> {
    let mut machines = BTreeMap::<&str, u64>::new();
    for (row, report) in reporting(sessions) {
        let machine = row.location.split_once(':').map_or(&*row.location, |(host, _)| host);
        let count = machines.entry(machine).or_default();
        *count = (*count).max(number(report, &catalog::MOUNT_UNSAVED_FILES).unwrap_or(0.0) as u64);
    }
    machines.into_iter().filter(|(_, count)| *count > 0).map(|(machine, count)| {
        let files = format::count(count, "file");
        let summary = format!("{machine} keeps {files} whose changes did not reach the volume");
        let remedy =
            "run `plumeria doctor` there, which says where they are and how to get them back";
        Warning::new("unsaved_files", machine, summary, remedy.to_owned()).until_acknowledged(count)
    })
}

fn s3_certificate(row: &SessionRow, report: &Report) -> Option<Warning> {
    let expiry = number(report, &catalog::S3_CERTIFICATE_EXPIRY)?;
    (expiry - report.time < S3_CERTIFICATE_NOTICE_SECONDS).then(|| {
        let (gateway, time) = (client_name(row), format_time(expiry as i64));
        let summary = format!("the certificate of {gateway} is valid only until {time}");
        let remedy = "replace the files of --tls-cert and --tls-key; the gateway needs no restart";
        Warning::new("s3_certificate_expiring", &row.location, summary, remedy.to_owned())
    })
}

/// The machines that differ from the one with the median time.
fn wrong_clocks(times: BTreeMap<String, f64>, own: f64) -> Vec<Warning> {
    let mut times = Vec::from_iter(times);
    times.sort_by(|a, b| a.1.total_cmp(&b.1));
    let Some((reference, median)) = times.get(times.len() / 2).cloned() else { return Vec::new() };
    if times.iter().all(|(_, time)| (time - own).abs() > MAX_SKEW_SECONDS) {
        times.push((THIS_MACHINE.to_owned(), own));
    }
    let warning = |(machine, time): (String, f64)| {
        let (span, side) =
            ((time - median).abs(), if time > median { "ahead of" } else { "behind" });
        (span > MAX_SKEW_SECONDS).then(|| {
            let span = format::time_span(span as u64);
            let summary = format!("the clock of {machine} is {span} {side} that of {reference}");
            let remedy = "run NTP on all machines; file times and certificates depend on it";
            Warning::new("wrong_clock", &machine, summary, remedy.to_owned())
        })
    };
    times.into_iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_name_the_fast_half() {
        let server = Server {
            role: monitor::Role::Block,
            node: 101,
            address: String::new(),
            domain: String::new(),
            up: true,
            state: String::new(),
            storage: None,
        };
        let (mut report, conditions) = (Report::default(), Conditions::default());
        let damage = |report: &Report| damaged_disk(&server, report, &conditions).unwrap().summary;
        report.metrics.set_labeled(&catalog::DISK_STALL, "/disk", 0);
        report.metrics.set_labeled(&catalog::DISK_DAMAGE, "", 1);
        assert!(damage(&report).contains("(/disk on "), "{}", damage(&report));

        report.metrics.set_labeled(&catalog::FAST_DISK_SIZE, "/ssd", 100);
        assert!(damage(&report).contains("(/disk or /ssd on "), "{}", damage(&report));
        for (free, is_named) in [(16, false), (15, true)] {
            report.metrics.set_labeled(&catalog::FAST_DISK_FREE, "/ssd", free);
            let named = fast_half(&server, &report, &conditions)
                .map(|it| it.summary.starts_with("the fast half /ssd of "));
            assert_eq!(named, is_named.then_some(true));
        }
    }

    #[test]
    fn machine_that_differs_from_most_is_named() {
        for (times, own, expected) in [
            ([0.0, 9.0, 50.0], 0.0, &[][..]),
            ([0.0, 900.0, 1.0], 0.0, &["b"]),
            ([0.0, -900.0, 1.0], -900.0, &["b"]),
            ([0.0, 0.0, 1.0], 900.0, &["this machine"]),
        ] {
            let named = ["a", "b", "c"].map(String::from).into_iter().zip(times);
            let found: Vec<String> =
                wrong_clocks(named.collect(), own).into_iter().map(|it| it.subject).collect();
            assert_eq!(found, expected);
        }
    }
}
