//! Finds faults that show only as a rate: failed calls and requests, and elections.

use std::collections::BTreeMap;

use metrics::catalog;
use monitor::{Report, format, internal::Warning};

use super::reports::{Answer, client_name, reported, reporting};
use crate::admin::rows::SessionRow;

/// Restarting five coordinators in turn needs no more.
const MAX_ELECTIONS: f64 = 5.0;
const MAX_S3_ERROR_SHARE: f64 = 0.05;
/// A client may try a few unsupported requests on an idle gateway.
const MAX_S3_ERRORS: f64 = 20.0;

pub(super) fn warnings(answers: &[Answer<'_>], sessions: &[SessionRow]) -> Vec<Warning> {
    let mut warnings = Vec::from_iter(elections(reported(answers).map(|(_, report)| report)));
    for (row, report) in reporting(sessions) {
        let client = Client { name: client_name(row), subject: &row.location, report };
        warnings.extend(client.failed_calls().into_iter().chain(client.failed_requests()));
    }
    warnings
}

struct Client<'a> {
    name: String,
    subject: &'a str,
    report: &'a Report,
}

impl Client<'_> {
    fn failed_calls(&self) -> Option<Warning> {
        let metrics = &self.report.metrics;
        let recent = metrics.numbers(&catalog::RECENT_OPERATION_ERRORS).filter(|it| it.1 > 0.0);
        let (errnos, counts): (Vec<&str>, Vec<f64>) = recent.unzip();
        let total: f64 = metrics.numbers(&catalog::OPERATION_ERRORS).map(|it| it.1).sum();
        (!errnos.is_empty()).then(|| {
            let calls = format::count(counts.iter().sum::<f64>() as u64, "call");
            let (name, errnos) = (&self.name, errnos.join(" or "));
            let summary = format!("within the last hour, {name} has failed {calls} with {errnos}");
            let remedy = "see the mount's log for the cause, and check the programs that use it";
            Warning::new("calls_failed", self.subject, summary, remedy.to_owned())
                .until_acknowledged(total)
        })
    }

    fn failed_requests(&self) -> Option<Warning> {
        let metrics = &self.report.metrics;
        let failed = metrics.number(&catalog::S3_RECENT_RESPONSES, "5xx")?;
        let all: f64 = metrics.numbers(&catalog::S3_RECENT_RESPONSES).map(|it| it.1).sum();
        (failed > MAX_S3_ERRORS.max(all * MAX_S3_ERROR_SHARE)).then(|| {
            let name = &self.name;
            let summary =
                format!("within 15 minutes, {name} has failed {failed} of {all} requests");
            let remedy =
                "see its log; unsupported requests and those above --max-connections count too";
            Warning::new("s3_requests_failing", self.subject, summary, remedy.to_owned())
        })
    }
}

/// Most coordinators must agree, because the term of one that has returned or is rebuilt jumps.
fn elections<'a>(reports: impl Iterator<Item = &'a Report>) -> Option<Warning> {
    let mut groups = BTreeMap::<&str, Vec<f64>>::new();
    for (group, count) in reports.flat_map(|it| it.metrics.numbers(&catalog::RAFT_RECENT_ELECTIONS))
    {
        groups.entry(group).or_default().push(count);
    }
    groups.into_iter().find_map(|(group, mut counts)| {
        counts.sort_by(f64::total_cmp);
        let count = counts[(counts.len() - 1) / 2];
        (count > MAX_ELECTIONS).then(|| {
            let summary = format!("the group {group} has held {count} elections within 15 minutes");
            let remedy = "check the network between the coordinators, and their disks and load";
            Warning::new("frequent_elections", "", summary, remedy.to_owned())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(metric: &catalog::Metric, values: &[(&str, u64)]) -> Report {
        let mut report = Report::default();
        values.iter().for_each(|(label, it)| report.metrics.set_labeled(metric, label, *it));
        report
    }

    #[test]
    fn elections_count_if_most_coordinators_have_seen_them() {
        for (counts, is_found) in [
            (&[6][..], true),
            (&[5, 5, 5], false),
            (&[0, 6, 6], true),
            (&[0, 0, 90], false),
            (&[1, 90], false),
            (&[], false),
        ] {
            let report = |it: &u64| report(&catalog::RAFT_RECENT_ELECTIONS, &[("map", *it)]);
            let reports: Vec<_> = counts.iter().map(report).collect();
            assert_eq!(elections(reports.iter()).is_some(), is_found, "{counts:?}");
        }
    }

    #[test]
    fn gateway_is_named_above_a_share_and_a_number_of_errors() {
        for (good, failed, is_found) in
            [(0, 20, false), (0, 21, true), (950, 50, false), (949, 51, true)]
        {
            let report = &report(&catalog::S3_RECENT_RESPONSES, &[("2xx", good), ("5xx", failed)]);
            let client = Client { name: String::new(), subject: "", report };
            assert_eq!(client.failed_requests().is_some(), is_found, "{good} {failed}");
        }
    }
}
