//! The decoders of other processes' reports and quotas, for the fuzzer.

use std::time::Duration;

use metrics::{Histogram, Snapshot, catalog};
use world::fuzz::Decoder;

use crate::{ClientReport, Load, Report, Role, Usage, quota_rpc};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "report",
        decode: report,
        samples: || serde_json::to_vec(&sample()).into_iter().collect(),
    },
    Decoder {
        name: "usage report",
        decode: |input| {
            serde_json::from_slice::<crate::tree_usage::TreeUsage>(input).ok().map(drop)
        },
        samples: || {
            vec![br#"{"measured":1,"divisions":[["user",[{"name":"a","bytes":2}]]]}"#.into()]
        },
    },
    Decoder {
        name: "quotas",
        decode: quotas,
        samples: || vec![br#"{"Ok":[{"directory":"/a","used_bytes":1,"max_bytes":2}]}"#.into()],
    },
];

fn quotas(input: &[u8]) -> Option<()> {
    let usage = Usage { quotas: quota_rpc::decode(input).ok()?, ..Usage::default() };
    let mut metrics = Snapshot::default();
    usage.collect_metrics(&mut metrics);
    drop(metrics.to_text());
    Some(())
}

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
