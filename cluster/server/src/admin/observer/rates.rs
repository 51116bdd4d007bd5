//! Finds faults that show only as a rate: failed calls and requests, and elections.

use metrics::catalog;
use monitor::{Report, Warning, format};

use super::{
    Contents,
    reports::{client_name, reporting},
};

const MAX_S3_ERROR_SHARE: f64 = 0.05;
/// A client may try a few unsupported requests on an idle gateway.
const MAX_S3_ERRORS: f64 = 20.0;

pub(super) fn warnings(contents: &Contents) -> Vec<Warning> {
    let mut warnings = Vec::from_iter(contents.has_frequent_elections.then(|| {
        let summary = "the coordinators keep electing new leaders".to_owned();
        let remedy = "see `plumeria events`, and check the coordinators' logs, disks and network";
        Warning::new("frequent_elections", "", summary, remedy.to_owned())
    }));
    for (row, report) in reporting(&contents.sessions) {
        let (subject, session) = (&row.location, row.session);
        let client = Client { name: client_name(row), subject, session, report };
        warnings.extend(client.failed_calls().into_iter().chain(client.failed_requests()));
    }
    warnings
}

struct Client<'a> {
    name: String,
    subject: &'a str,
    /// A new process counts from zero, so a receipt holds only for one session.
    session: u64,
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
            let remedy = "check the programs that use it; the mount's log has the cause of an EIO";
            Warning::new("calls_failed", self.subject, summary, remedy.to_owned())
                .until_acknowledged(format_args!("{total} {}", self.session))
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
            let remedy = "unsupported requests and those above --max-connections count too; with \
                          PLUMERIA_LOG=info,s3=debug the gateway logs each request";
            Warning::new("s3_requests_failing", self.subject, summary, remedy.to_owned())
                .until_acknowledged(self.session)
        })
    }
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
    fn gateway_is_named_above_a_share_and_a_number_of_errors() {
        for (good, failed, is_found) in
            [(0, 20, false), (0, 21, true), (950, 50, false), (949, 51, true)]
        {
            let report = &report(&catalog::S3_RECENT_RESPONSES, &[("2xx", good), ("5xx", failed)]);
            let client = Client { name: String::new(), subject: "", session: 0, report };
            assert_eq!(client.failed_requests().is_some(), is_found, "{good} {failed}");
        }
    }
}
