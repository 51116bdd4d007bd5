//! The warnings that need a history or a measurement.

use crate::{harness::Cluster, shell::sh};

const WARNS: &str =
    r#"warns() { { $P health data --json || true; } | grep -F -- "$1" >/dev/null; }"#;

#[test]
fn filling_quota_is_a_warning_until_it_is_acknowledged() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let script = "mkdir mnt/q mnt/other; $P quota set mnt/q --bytes 1MiB; $P quota set mnt/other --bytes 1MiB
        head -c 1000k /dev/zero > mnt/q/file; head -c 900k /dev/zero > mnt/other/file; $P sync mnt
        await warns '/q has used more than 90%'; if warns /other; then false; fi
        $P acknowledge data 'quota /q'; if warns quota_filling; then false; fi";
    sh(&cluster, &format!("{WARNS}\n{script}"));
    cluster.stop();
}

/// Waits until `health` has a warning with `text`.
pub(crate) fn await_warning(cluster: &Cluster, text: &str) {
    sh(cluster, &format!("{WARNS}; await warns '{text}'"));
}
