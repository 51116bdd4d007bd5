//! Finds a recent time in which no coordinator ran. Nobody could record or send anything then.

use client::format_time;
use metrics::catalog;
use monitor::{Report, Role, Warning, format};

use super::reports::{Answer, reported};

/// A shorter gap is a restart.
const MIN_GAP_SECONDS: i64 = 30;
/// For how long after its end a gap is shown.
const SHOWN_SECONDS: i64 = 24 * 3600;

/// The time between two runs of one coordinator, in seconds since 1970.
#[derive(Clone, Copy)]
struct Gap {
    from: i64,
    to: i64,
    was_stopped: bool,
}

impl Gap {
    fn of(report: &Report) -> Option<Self> {
        let (end, from) = report.metrics.numbers(&catalog::COORDINATOR_LAST_RUN).next()?;
        let to = report.metrics.number(&catalog::COORDINATOR_STARTED, "")?;
        Some(Self { from: from as i64, to: to as i64, was_stopped: end == "stop" })
    }
}

pub(super) fn warning(answers: &[Answer<'_>], now: i64) -> Option<Warning> {
    let coordinators = reported(answers).filter(|(server, _)| server.role == Role::Coordinator);
    common_gap(&coordinators.map(|(_, report)| Gap::of(report)).collect::<Option<Vec<_>>>()?, now)
}

fn common_gap(gaps: &[Gap], now: i64) -> Option<Warning> {
    let Gap { from, was_stopped, .. } = *gaps.iter().max_by_key(|it| (it.from, !it.was_stopped))?;
    let to = gaps.iter().map(|it| it.to).min()?;
    let seconds = to.saturating_sub(from);
    if seconds < MIN_GAP_SECONDS || now.saturating_sub(to) > SHOWN_SECONDS {
        return None;
    }
    let (length, from, to) =
        (format::time_span(seconds.unsigned_abs()), format_time(from), format_time(to));
    let (code, state, remedy) = match was_stopped {
        true => ("cluster_stopped", "stopped", "check that no backup or job was missed"),
        false => (
            "cluster_off",
            "off",
            "it was not shut down, so check the power supply; synced data is intact, but jobs and backups may have to be repeated",
        ),
    };
    // The start is the same, whichever coordinators have returned so far.
    let summary = format!("the cluster was {state} for {length}, from {from} to {to}");
    Some(
        Warning::new(code, &format!("outage until {to}"), summary, remedy.to_owned())
            .until_acknowledged(""),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_gap_of_all_coordinators_counts() {
        let (crash, stop) = (false, true);
        for (gaps, now, expected) in [
            (&[(0, 80, crash), (5, 90, crash)][..], 100, Some(("cluster_off", "for 75 s"))),
            (&[(0, 80, stop), (5, 90, stop)], 100, Some(("cluster_stopped", "for 75 s"))),
            (&[(0, 80, stop), (40, 90, crash)], 100, Some(("cluster_off", "for 40 s"))),
            (&[(0, 80, crash), (40, 90, stop)], 100, Some(("cluster_stopped", "for 40 s"))),
            (&[(0, 80, crash), (90, 190, crash)], 200, None),
            (&[(0, 29, crash)], 100, None),
            (&[(0, 80, crash)], 80 + SHOWN_SECONDS + 1, None),
            (&[], 0, None),
        ] {
            let gaps: Vec<_> =
                gaps.iter().map(|&(from, to, was_stopped)| Gap { from, to, was_stopped }).collect();
            let found = common_gap(&gaps, now);
            assert_eq!(found.as_ref().map(|it| it.code), expected.map(|it| it.0));
            assert!(found.zip(expected).is_none_or(|(it, (_, text))| it.summary.contains(text)));
        }
    }
}
