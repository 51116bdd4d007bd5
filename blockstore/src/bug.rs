//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {
        AnswerBeforeTail(
            "answer-before-tail",
            "the head answers before the members after it have the write",
            Simulation
        ),
        FlushNothing(
            "flush-nothing",
            "a flush is answered without a commit",
            Simulation
        ),
        RestartAsInSync(
            "restart-as-in-sync",
            "a server that lost its memory says that it has everything",
            Simulation
        ),
        ConfirmAtOnce(
            "confirm-at-once",
            "a fence is confirmed with a write of its session under way",
            Simulation
        ),
        ShowUncommitted(
            "show-uncommitted",
            "a replica shows what the tail may not have yet",
            Simulation
        ),
        ForgetSequences(
            "forget-sequences",
            "a retry is taken for a new mutation",
            Simulation
        ),
        IgnoreLease(
            "ignore-lease",
            "a server goes on without a lease",
            Simulation
        ),
        CutTooEarly(
            "cut-too-early",
            "the map cuts a server off before its lease ran out",
            Simulation
        ),
        IgnoreVersion(
            "ignore-version",
            "requests of another chain version are served",
            Simulation
        ),
        HighestWins(
            "highest-wins",
            "the highest version of a block wins, whoever has it",
            Test("a_stale_replica_with_a_higher_version_is_replaced")
        ),
        JoinEmpty(
            "join-empty",
            "a new member serves without what it lacks",
            Simulation
        ),
        AdmitFenced(
            "admit-fenced",
            "the sessions that are fenced are not looked up",
            Simulation
        ),
    }
    test_only {
        FoundRecordUnsynced(
            "found-record-unsynced",
            "what a killed block server left in its journal passes for synced",
            Test("a_record_that_a_killed_server_had_not_synced_outlives_a_power_loss_after_a_flush")
        ),
        JournalUnsynced(
            "journal-unsynced",
            "a small write is acknowledged before the block server's journal is on the disk",
            Test("power_cut_at_every_write_and_sync_loses_nothing_committed_and_tears_no_page")
        ),
        SlotsGivenEarly(
            "slots-given-early",
            "a block is written over another that the index on the disk still needs",
            Test("power_cut_at_every_write_and_sync_loses_nothing_committed_and_tears_no_page")
        ),
        FoundExtentUnsynced(
            "found-extent-unsynced",
            "so does the name of an extent file that it made",
            Test("an_extent_file_whose_name_a_killed_server_had_not_synced_outlives_a_power_loss")
        ),
        ExtentsUnsynced(
            "extents-unsynced",
            "a block server's index says where blocks are before these are on the disk",
            Test("power_cut_at_every_write_and_sync_loses_nothing_committed_and_tears_no_page")
        ),
        CleanMarkStays(
            "clean-mark-stays",
            "a block server that was killed passes for one that was stopped",
            Test("what_was_committed_is_there_after_a_crash_and_what_was_not_is_gone")
        ),
        JournalOvertakes(
            "journal-overtakes",
            "a small write is acknowledged while earlier ones to its chunk are still on their way to slots",
            Test("a_light_commit_passes_a_heavy_one_unless_both_are_of_one_chunk")
        ),
        EmptyFillingStays(
            "empty-filling-stays",
            "after a start the index goes on naming an empty filling of the journal, and the next start misses the newest",
            Test("light_commits_outlive_two_crashes_in_the_midst_of_heavy_ones")
        ),
    }
}

#[doc(hidden)]
#[allow(deprecated, reason = "keeps the released path")]
pub use crate::compat::bug::*;
