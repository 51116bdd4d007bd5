//! Writes that fail. The cases are in `calls/refused_writes.py`.

use crate::{
    linux_calls::{mounted_twice, run_case},
    shell::sh,
};

fn run(case: &str) {
    let cluster = mounted_twice();
    sh(&cluster, "mkdir mnt/q; $P quota set mnt/q --bytes 2MiB");
    run_case("refused_writes", case, &[cluster.path("mnt"), cluster.path("mnt2")]);
}

#[test]
fn write_beyond_a_quota_leaves_no_trace() {
    run("full_quota");
}

#[test]
fn rest_of_a_short_write_leaves_no_trace() {
    run("short_count");
}

#[test]
fn changes_of_an_immutable_file_leave_no_trace() {
    run("immutable_file");
}

#[test]
fn write_of_a_killed_process_leaves_no_trace() {
    run("killed_writer");
}
