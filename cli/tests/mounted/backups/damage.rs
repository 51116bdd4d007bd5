//! No command forgets, inherits or worsens the damage of a repository.

use super::{check, started};

/// Runs a function of `damage.sh`.
fn run(case: &str) {
    check(&started(), &format!("{}{case}", include_str!("damage.sh")));
}

#[test]
fn damaged_superblock_costs_no_file() {
    run("damaged_superblock_costs_no_file");
}

#[test]
fn lost_indexes_leave_a_volume_alone_or_repairable() {
    run("lost_indexes_leave_a_volume_alone_or_repairable");
}

#[test]
fn failed_repair_keeps_its_snapshot_for_the_next() {
    run("failed_repair_keeps_its_snapshot_for_the_next");
}

#[test]
fn damage_that_a_restore_meets_is_sent_again() {
    run("damage_that_a_restore_meets_is_sent_again");
}

#[test]
fn nothing_of_a_short_pack_is_used() {
    run("nothing_of_a_short_pack_is_used");
}

#[test]
fn no_snapshot_can_pass_for_a_restored_backup() {
    run("no_snapshot_can_pass_for_a_restored_backup");
}

#[test]
fn emptied_repository_reaches_health() {
    run("emptied_repository_reaches_health");
}

#[test]
fn check_that_cannot_write_keeps_its_alarm() {
    run("check_that_cannot_write_keeps_its_alarm");
}

#[test]
fn restore_names_the_lineage_that_it_passes_over() {
    run("restore_names_the_lineage_that_it_passes_over");
}
