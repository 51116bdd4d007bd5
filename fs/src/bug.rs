//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {
        ReleaseUnflushed(
            "release-unflushed",
            "a lock goes before the metadata under it is in place",
            Test("a_check_makes_mounts_write_back_and_they_go_on_in_the_segments_behind")
        ),
        ReleaseUnwritten(
            "release-unwritten",
            "a lock goes before the data under it is written back",
            Test("appends_of_two_mounts_never_overwrite_each_other")
        ),
        KeepOldLoads(
            "keep-old-loads",
            "what was read is kept although a revocation overtook it",
            Simulation
        ),
        ReplayAnyGrant(
            "replay-any-grant",
            "replay does not ask under which grant a change was made",
            Test("a_change_is_judged_by_its_own_lock_and_grant")
        ),
        ReplayAnyVersion(
            "replay-any-version",
            "replay does not ask whether the block is newer",
            Test("what_is_newer_on_the_disk_stays")
        ),
        RecoverUnfenced(
            "recover-unfenced",
            "nobody fences a dead session before its log is replayed",
            Test("the_dead_session_is_fenced_even_if_it_had_no_log")
        ),
        SkipMark(
            "skip-mark",
            "recovery does not mark segments whose free runs may hold bytes",
            Test("space_segments_of_the_dead_are_marked_and_nothing_else_of_them_changes")
        ),
        KernelKeeps(
            "kernel-keeps",
            "the kernel is not told when a lock goes",
            Test("the_kernel_is_told_before_a_lock_goes_and_not_when_it_is_only_shared")
        ),
        ReuseUndiscarded(
            "reuse-undiscarded",
            "a freed run is used again without having been discarded",
            Test("a_full_disk_is_told_at_write")
        ),
        FreeBeforeLog(
            "free-before-log",
            "a run is discarded before the record that makes it unreachable is in the log",
            Test("a_file_that_a_power_loss_brings_back_has_its_bytes")
        ),
        TrimEarly(
            "trim-early",
            "the log is cut before what it describes is flushed in place",
            Test("what_the_log_does_not_say_any_more_outlives_a_power_loss")
        ),
        SyncUnlogged(
            "sync-unlogged",
            "a sync is answered before the log is pushed",
            Test("what_fsync_acknowledged_survives_the_mount_and_a_power_loss")
        ),
        ExposeUnflushed(
            "expose-unflushed",
            "runs and sizes are told before the data is on stable storage",
            Test("a_file_renamed_before_it_was_written_is_whole_under_every_name_after_a_power_loss")
        ),
        KeepInline(
            "keep-inline",
            "bytes of a file in the log count although something newer was written in place",
            Test("a_page_that_was_written_in_place_is_cancelled_once_and_only_if_the_log_has_it")
        ),
    }
    test_only {
        KeepWrittenExtent(
            "keep-written-extent",
            "what was loaded ahead of a stream stays though a page of it is written",
            Test("a_stream_shows_what_is_changed_ahead_of_its_reader")
        ),
        LogBlankedEarly(
            "log-blanked-early",
            "a recovery ends before what it replayed is on the disk",
            Test("recovery_cut_off_anywhere_and_done_again_ends_the_same")
        ),
        OnlyNewsWritten(
            "only-news-written",
            "a recovery leaves alone what the dead wrote and did not flush",
            Test("what_the_dead_wrote_in_place_and_did_not_flush_is_flushed_before_its_log_goes")
        ),
        KeepEarlyLoads(
            "keep-early-loads",
            "what was read is kept although its lock came only afterwards",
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
