//! Finds the processes that an upgrade has not replaced yet.

use std::collections::{BTreeMap, BTreeSet};

use metrics::catalog;
use monitor::{Conditions, SessionState, Warning};
use runtime::reporting::VERSION;

use super::reports::{Answer, client_name, reported};
use crate::admin::rows::SessionRow;

/// One piece of advice for each release but the newest, with all its processes.
pub(super) fn advice(
    answers: &[Answer<'_>],
    sessions: &[SessionRow],
    conditions: &Conditions,
) -> Vec<Warning> {
    let mut processes = vec![(VERSION, "this command".to_owned())];
    for (server, report) in reported(answers) {
        processes.push((&report.version, server.to_string()));
        let supervisor = report.metrics.numbers(&catalog::SUPERVISOR_INFO).next().map(|(it, _)| it);
        processes.extend(
            supervisor.map(|it| (it, format!("`plumeria run` on {}", conditions.place_of(server)))),
        );
    }
    for row in sessions.iter().filter(|row| row.state() == SessionState::Live) {
        processes.extend(row.latest.report.as_ref().map(|it| (&*it.version, client_name(row))));
    }
    older(processes)
}

/// An empty release is unknown, and old.
fn older(processes: Vec<(&str, String)>) -> Vec<Warning> {
    let mut releases = BTreeMap::<_, BTreeSet<String>>::new();
    for (release, name) in processes {
        let numbers: Vec<u64> = release.split('.').map_while(|it| it.parse().ok()).collect();
        releases.entry((numbers, release)).or_default().insert(name);
    }
    let Some(((newest_numbers, newest), _)) = releases.pop_last() else { return Vec::new() };
    let describe = |((numbers, release), names): ((Vec<u64>, &str), BTreeSet<String>)| {
        let is_distant = matches!(
            (&numbers[..], &newest_numbers[..]),
            ([0, own, ..], [0, newest, ..]) if own + 1 < *newest
        );
        let release = if release.is_empty() {
            "an earlier release".to_owned()
        } else {
            format!("release {release}")
        };
        let summary =
            format!("{release}, not {newest}, runs in {}", Vec::from_iter(names).join(", "));
        let remedy = if is_distant {
            "upgrade these first, to the release that the servers run now: servers of the newest \
             release refuse them, and a refused mount loses its unsaved changes"
        } else {
            "finish the upgrade, for which some features wait: install the package, then run \
             `systemctl restart plumeria` on one server at a time, and `plumeria reload` for each mount"
        };
        Warning::new("mixed_releases", &release, summary, remedy.to_owned())
    };
    releases.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::older;

    #[test]
    fn each_process_of_an_older_release_is_named() {
        let processes =
            [("0.10.0", "a"), ("0.9.0", "b"), ("", "c"), ("0.9.0", "d"), ("0.9.0", "b")];
        let advice = older(processes.map(|(release, name)| (release, name.to_owned())).into());
        assert_eq!(
            advice.iter().map(|it| &it.summary).collect::<Vec<_>>(),
            [
                "an earlier release, not 0.10.0, runs in c",
                "release 0.9.0, not 0.10.0, runs in b, d"
            ]
        );
        let distant = older(vec![("0.5.0", "a".to_owned()), ("0.7.0", "b".to_owned())]);
        assert!(distant[0].remedy.contains("first") && !advice[1].remedy.contains("first"));
        assert_eq!(older(vec![("0.6.0", "a".to_owned()), ("0.6.0", "b".to_owned())]), []);
    }
}
