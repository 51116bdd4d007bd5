//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {}
    test_only {
        LogNameUnsynced(
            "log-name-unsynced",
            "a new segment of a coordinator's log has a name that a power loss takes",
            Test("what_is_in_a_new_segment_of_the_log_outlives_a_power_loss")
        ),
        CheckpointUnsynced(
            "checkpoint-unsynced",
            "a checkpoint is put in use before it is on the disk",
            Test("nothing_acknowledged_is_lost_or_doubled_when_all_nodes_lose_power")
        ),
        FoundSegmentUnsynced(
            "found-segment-unsynced",
            "so does the name of a segment that a killed coordinator made",
            Test("a_segment_whose_name_a_killed_node_had_not_synced_outlives_a_power_loss")
        ),
        TornEndStays(
            "torn-end-stays",
            "the torn end of such a log is not cut",
            Test("a_tail_whose_first_part_is_missing_is_cut_too")
        ),
    }
}
