//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {}
    test_only {
        DeposedObeyed(
            "deposed-obeyed",
            "a worker obeys a coordinator that was taken for dead",
            Test("a_coordinator_that_was_taken_for_dead_stops_and_leaves_the_job_to_its_successor")
        ),
        OrphansLeft(
            "orphans-left",
            "nobody looks for jobs that have lost everybody",
            Test("a_job_that_lost_everybody_is_ended_by_workers_that_start_later")
        ),
        DamagedEntryTaken(
            "damaged-entry-taken",
            "a damaged entry of a job's journal is believed",
            Test("damage_ends_a_journal_and_foreign_lengths_are_not_believed")
        ),
    }
}
