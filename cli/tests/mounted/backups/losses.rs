//! What the loss of an object or of a block costs, and that every affected file is named.

use super::{check, started};

/// Runs a function of `losses.sh`.
fn run(case: &str) {
    check(&started(), &format!("{}{case}", include_str!("losses.sh")));
}

#[test]
fn each_lost_object_costs_at_most_the_files_in_it() {
    run("each_lost_object_costs_at_most_the_files_in_it");
}

#[test]
fn lossy_restore_names_files_without_names_and_keeps_its_list() {
    run("lossy_restore_names_files_without_names_and_keeps_its_list");
}

#[test]
fn damaged_volume_is_backed_up_without_its_lost_pages() {
    run("damaged_volume_is_backed_up_without_its_lost_pages");
}

#[test]
fn lossy_restore_lists_at_least_as_many_files_as_are_gone() {
    run("lossy_restore_lists_at_least_as_many_files_as_are_gone");
}
