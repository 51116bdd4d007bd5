//! Finds wrong clocks and filling disks in the reports of running servers.

use std::collections::BTreeMap;

use metrics::catalog;
use monitor::{Conditions, Report, Server, format, internal::Warning};

use super::{margin::machine_of, reports::Answer};

/// An observation takes much less than this, and so does not look like a difference of clocks.
const MAX_SKEW_SECONDS: f64 = 60.0;

/// `now` is this machine's time just after the answers, in seconds since 1970.
pub(super) fn of_servers(
    answers: &[Answer<'_>],
    conditions: &Conditions,
    now: f64,
) -> Vec<Warning> {
    let reports = || {
        answers.iter().filter_map(|(server, reply)| Some((*server, reply.as_ref().ok()?.as_ref()?)))
    };
    let times = reports().map(|(server, report)| (machine_of(server, conditions), report.time));
    let disks =
        reports().filter_map(|(server, report)| coordinator_disk(server, report, conditions));
    disks.chain(wrong_clocks(times.collect(), now)).collect()
}

fn coordinator_disk(server: &Server, report: &Report, conditions: &Conditions) -> Option<Warning> {
    let (directory, size) = report.metrics.numbers(&catalog::COORDINATOR_DISK_SIZE).next()?;
    let free = report.metrics.number(&catalog::COORDINATOR_DISK_FREE, directory)?;
    Warning::of_disk(server, (size as u64, free as u64), conditions)
}

/// The machines that differ from the one with the median time.
fn wrong_clocks(times: BTreeMap<String, f64>, own: f64) -> Vec<Warning> {
    let mut times = Vec::from_iter(times);
    times.sort_by(|a, b| a.1.total_cmp(&b.1));
    let Some((reference, median)) = times.get(times.len() / 2).cloned() else { return Vec::new() };
    if times.iter().all(|(_, time)| (time - own).abs() > MAX_SKEW_SECONDS) {
        times.push(("this machine".to_owned(), own));
    }
    let warning = |(machine, time): (String, f64)| {
        let (span, side) =
            ((time - median).abs(), if time > median { "ahead of" } else { "behind" });
        (span > MAX_SKEW_SECONDS).then(|| Warning {
            code: "wrong_clock",
            summary: format!(
                "the clock of {machine} is {} {side} that of {reference}",
                format::time_span(span as u64)
            ),
            subject: machine,
            remedy: "run NTP on all machines; file times and certificates depend on it".to_owned(),
        })
    };
    times.into_iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::wrong_clocks;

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
