//! `copy_file_range`. The cases are in `calls/copy_range.py`.

use crate::{harness::Cluster, linux_calls::run_case, shell::sh};

fn run(case: &str, setup: &str) {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, setup);
    let metrics = cluster.mount_second_with_metrics("defaults");
    run_case("copy_range", case, &[cluster.text("mnt"), cluster.text("mnt2"), metrics]);
}

#[test]
fn data_stays_in_the_daemon_and_holes_stay_holes() {
    run("data_stays_in_the_daemon_and_holes_stay_holes", "");
}

#[test]
fn copies_match_a_model_beside_mappings_and_another_mount() {
    run("copies_match_a_model_beside_mappings_and_another_mount", "");
}

#[test]
fn a_copy_clears_setuid_and_honors_o_sync() {
    run("a_copy_clears_setuid_and_honors_o_sync", "");
}

#[test]
fn a_quota_ends_a_copy_of_a_snapshot() {
    let setup = "head -c 8M /dev/urandom > mnt/large; mkdir mnt/limited
        $P quota set mnt/limited --bytes 4MiB; $P snapshot create data first";
    run("a_quota_ends_a_copy_of_a_snapshot", setup);
}
