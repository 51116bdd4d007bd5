//! Backups and restores after something else has gone wrong.

use super::{check, started};

/// Runs a function of `disasters.sh`.
fn run(case: &str) {
    check(&started(), &format!("{}{case}", include_str!("disasters.sh")));
}

/// Follows the guide's sections on damage, the standby site, failover and the way back.
#[test]
fn drill_of_damage_failover_and_the_way_back() {
    run("drill_of_damage_failover_and_the_way_back");
}

#[test]
fn standby_refuses_older_unrelated_and_diverged_backups() {
    run("standby_refuses_older_unrelated_and_diverged_backups");
}

#[test]
fn lossy_restore_keeps_the_good_copy_and_is_not_relied_on() {
    run("lossy_restore_keeps_the_good_copy_and_is_not_relied_on");
}

#[test]
fn restore_without_news_disturbs_no_client() {
    run("restore_without_news_disturbs_no_client");
}

#[test]
fn step_back_to_an_old_backup_is_neither_pruned_nor_hidden() {
    run("step_back_to_an_old_backup_is_neither_pruned_nor_hidden");
}

#[test]
fn restore_outlasts_a_killed_export_and_fails_a_reading_one() {
    run("restore_outlasts_a_killed_export_and_fails_a_reading_one");
}

#[test]
fn reading_export_outlasts_a_snapshot_but_no_revert() {
    run("reading_export_outlasts_a_snapshot_but_no_revert");
}

#[test]
fn restore_that_fails_early_or_halfway_reaches_health() {
    run("restore_that_fails_early_or_halfway_reaches_health");
}
