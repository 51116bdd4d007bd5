//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {
        ReleaseUnflushed(
            "release-unflushed",
            "a lock is released before its metadata is checkpointed",
            Test("a_check_makes_mounts_write_back_and_they_go_on_in_the_segments_behind")
        ),
        ReleaseUnwritten(
            "release-unwritten",
            "a lock is released before its data is written back",
            Test("appends_of_two_mounts_never_overwrite_each_other")
        ),
        KeepOldLoads(
            "keep-old-loads",
            "a load is cached although its lock was revoked during the read",
            Simulation
        ),
        ReplayAnyGrant(
            "replay-any-grant",
            "replay ignores the grant under which a change was made",
            Test("a_change_is_judged_by_its_own_lock_and_grant")
        ),
        ReplayAnyVersion(
            "replay-any-version",
            "replay applies a change to a block that is newer",
            Test("what_is_newer_on_the_disk_stays")
        ),
        RecoverUnfenced(
            "recover-unfenced",
            "a dead session is not fenced before its journal is replayed",
            Test("the_dead_session_is_fenced_even_if_it_had_no_log")
        ),
        SkipMark(
            "skip-mark",
            "recovery does not mark segments whose free extents may hold data",
            Test("space_segments_of_the_dead_are_marked_and_nothing_else_of_them_changes")
        ),
        KernelKeeps(
            "kernel-keeps",
            "the kernel cache is not invalidated when a lock is revoked",
            Test("the_kernel_is_told_before_a_lock_goes_and_not_when_it_is_only_shared")
        ),
        ReuseUndiscarded(
            "reuse-undiscarded",
            "a freed extent is reused without being discarded",
            Test("a_full_disk_is_told_at_write")
        ),
        FreeBeforeLog(
            "free-before-log",
            "an extent is discarded before the change that makes it unreachable is committed",
            Test("a_file_that_a_power_loss_brings_back_has_its_bytes")
        ),
        TrimEarly(
            "trim-early",
            "the journal is trimmed before the checkpoint is flushed",
            Test("what_the_log_does_not_say_any_more_outlives_a_power_loss")
        ),
        SyncUnlogged(
            "sync-unlogged",
            "fsync returns before the journal is committed",
            Test("what_fsync_acknowledged_survives_the_mount_and_a_power_loss")
        ),
        ExposeUnflushed(
            "expose-unflushed",
            "extents and sizes are journaled before the data is durable",
            Test("a_file_renamed_before_it_was_written_is_whole_under_every_name_after_a_power_loss")
        ),
        KeepInline(
            "keep-inline",
            "an inline page is not cancelled when newer data is written to its extent",
            Test("overwritten_page_is_cancelled_once")
        ),
    }
    test_only {
        KeepWrittenExtent(
            "keep-written-extent",
            "a stream buffer is kept although one of its pages is written",
            Test("a_stream_shows_what_is_changed_ahead_of_its_reader")
        ),
        LogBlankedEarly(
            "log-blanked-early",
            "recovery clears the journal before the replayed blocks are flushed",
            Test("recovery_cut_off_anywhere_and_done_again_ends_the_same")
        ),
        OnlyNewsWritten(
            "only-news-written",
            "recovery skips blocks that the dead session wrote but did not flush",
            Test("what_the_dead_wrote_in_place_and_did_not_flush_is_flushed_before_its_log_goes")
        ),
        KeepEarlyLoads(
            "keep-early-loads",
            "a load is cached although its lock was acquired during the read",
            Test("an_inode_that_was_read_along_before_its_lock_came_is_not_believed")
        ),
    }
}

impl Bug {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `description`")]
    #[must_use]
    pub const fn what(self) -> &'static str {
        self.description()
    }
}

#[doc(hidden)]
#[deprecated(note = "use `Bug::choose`")]
pub fn seed(bug: Option<Bug>) {
    Bug::choose(bug);
}
