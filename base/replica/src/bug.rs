//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {}
    test_only {
        LogNameUnsynced(
            "log-name-unsynced",
            "the directory is not synced after a Raft log segment is created",
            Test("new_segment_survives_power_loss")
        ),
        CheckpointUnsynced(
            "checkpoint-unsynced",
            "a checkpoint is put in use before it is durable",
            Test("all_nodes_lose_power")
        ),
        FoundSegmentUnsynced(
            "found-segment-unsynced",
            "recovery does not sync the directory entry of a segment that a killed process \
             created",
            Test("recovered_segment_survives_power_loss")
        ),
        TornEndStays(
            "torn-end-stays",
            "recovery does not erase the torn tail of the Raft log",
            Test("tail_with_missing_start_is_erased")
        ),
        TrustCachedLog(
            "trust-cached-log",
            "a record of the Raft log whose sync has failed counts as durable after a restart",
            Test("failed_sync_leaves_no_hole_in_the_log")
        ),
        TrustCachedChunks(
            "trust-cached-chunks",
            "the transfer of a checkpoint resumes after chunks whose sync has failed",
            Test("failed_sync_leaves_no_hole_in_a_transfer")
        ),
        VotesUnguarded(
            "votes-unguarded",
            "a node that starts from an old copy of its directory votes at once",
            Test("restore_during_a_power_loss_loses_nothing")
        ),
    }
}
