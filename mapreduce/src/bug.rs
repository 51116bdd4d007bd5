//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {}
    test_only {
        DeposedObeyed(
            "deposed-obeyed",
            "a worker accepts requests from a deposed coordinator",
            Test("deposed_coordinator_stops")
        ),
        OrphansLeft(
            "orphans-left",
            "workers do not adopt jobs that have no coordinator and no standby",
            Test("new_workers_finish_orphaned_job")
        ),
        DamagedEntryTaken(
            "damaged-entry-taken",
            "journal replay accepts an entry with a bad checksum",
            Test("corrupt_entry_ends_journal")
        ),
    }
}
