//! `plumeria events`, the margin, and the notifications of a `dev` cluster.

use std::fs;

use crate::{
    harness::Cluster,
    shell::{Background, sh},
};

pub(crate) const HELPERS: &str = include_str!("events/helpers.sh");

pub(crate) fn start_receivers(cluster: &Cluster) -> Background {
    fs::write(cluster.path("receivers.py"), include_str!("events/receivers.py")).unwrap();
    Background::start(cluster, "exec python3 receivers.py")
}

/// Runs a function of `events/cases.sh`.
fn run(flags: &[&str], case: &str) {
    let cluster = Cluster::new();
    let _receivers = start_receivers(&cluster);
    fs::write(cluster.path("guide"), include_str!("../../../docs/guide/events.md")).unwrap();
    cluster.start(flags);
    sh(&cluster, &format!("{HELPERS}{}{case}", include_str!("events/cases.sh")));
}

#[test]
fn history_is_followed_and_survives_a_restart() {
    run(&["--no-dashboard", "--coordinators", "3"], "history_is_followed_and_survives_a_restart");
}

#[test]
fn mail_of_the_guide_is_sent_and_faults_are_named() {
    run(&["--no-dashboard"], "mail_of_the_guide_is_sent_and_faults_are_named");
}

#[test]
fn hung_receiver_delays_no_other_message() {
    run(&["--no-dashboard", "--processes"], "hung_receiver_delays_no_other_message");
}

#[test]
fn heartbeats_stop_while_a_message_is_refused() {
    run(&["--no-dashboard"], "heartbeats_stop_while_a_message_is_refused");
}

#[test]
fn warnings_end_with_their_causes_or_an_acknowledgement() {
    run(&["--no-dashboard"], "warnings_end_with_their_causes_or_an_acknowledgement");
}
