//! The decoder of other processes' reports, for the fuzzer.

use std::time::Duration;

use metrics::{Histogram, catalog};
use world::fuzz::Decoder;

use crate::{ClientReport, Load, Report, Role};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[Decoder {
    name: "report",
    decode: report,
    samples: || serde_json::to_vec(&sample()).into_iter().collect(),
}];

fn report(input: &[u8]) -> Option<()> {
    let report = serde_json::from_slice::<ClientReport>(input).ok()?.report?;
    drop(report.metrics.to_text());
    let earlier = Report { time: 0.0, ..sample().report? };
    Load::between(Role::Mount, &earlier, &report).map(|load| drop(load.describe_wait()))
}

fn sample() -> ClientReport {
    let (mut report, histogram) = (Report { time: 1.0, ..Report::default() }, Histogram::default());
    histogram.record(Duration::from_micros(20));
    report.metrics.set_histogram(&catalog::OPERATION_DURATION, "read", &histogram);
    report.metrics.set_histogram(&catalog::WAIT_DURATION, "lock", &histogram);
    report.metrics.set_labeled(&catalog::FILE_BYTES, "read", 4096);
    ClientReport {
        report: Some(report),
        revocations: vec![(2, 3)],
        paths: [(2, "/a".into())].into(),
    }
}
