//! The seeded bugs of this crate, and the test that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {}
    test_only {
        SizeOverPadding(
            "size-over-padding",
            "the kernel learns a size while it has padding below it",
            Test("padding_is_dropped_before_the_size_grows")
        ),
        NoSizeHint(
            "no-size-hint",
            "the kernel learns a larger size only from replies",
            Test("discarded_reply_causes_no_false_end")
        ),
        PaddingBelowSize(
            "padding-below-size",
            "a READ is answered short below the kernel's size",
            Test("size_is_lowered_before_a_short_read")
        ),
        ShortReadTrusted(
            "short-read-trusted",
            "a short READ is taken to lower the kernel's size, without a measurement",
            Test("size_is_lowered_after_a_blocked_measurement")
        ),
        GrowthBeforeZeroing(
            "growth-before-zeroing",
            "the size grows before the kernel has zeroed the rest of the last page",
            Test("late_zeroing_hits_no_data")
        ),
        RefreshRaisesSize(
            "refresh-raises-size",
            "the GETATTR that is to lower the kernel's size raises it past an invalid range",
            Test("refresh_raises_no_size_past_an_invalid_range")
        ),
        WriteAppliedAtOnce(
            "write-applied-at-once",
            "a READ gets padding below the size that an answered write will set",
            Test("late_write_reply_exposes_no_padding")
        ),
        OvershootWaitsEnd(
            "overshoot-waits-end",
            "reads stop waiting for a misplaced append after three seconds",
            Test("slow_misplaced_append_still_holds_reads")
        ),
        TimedOutInvalidationCounts(
            "timed-out-invalidation-counts",
            "pages count as dropped although their invalidation has timed out",
            Test("stuck_invalidation_exposes_no_padding")
        ),
        GenerationsShareCount(
            "generations-share-count",
            "the kernel's references to an earlier file count for a new one with its number",
            Test("reused_number_delays_no_change")
        ),
        ReadsBesideOvershoot(
            "reads-beside-overshoot",
            "reads go on while the kernel places an append beyond the end",
            Test("misplaced_append_waits_for_reads")
        ),
        DataBeyondSize(
            "data-beyond-size",
            "a READ fills a page with data beyond the kernel's size",
            Test("store_keeps_what_another_mount_has_appended")
        ),
        FaultRefreshesSize(
            "fault-refreshes-size",
            "the daemon's own call lowers the size for a page fault, and zeroes the page late",
            Test("fault_after_a_truncation_causes_no_late_zeroing")
        ),
        LateSetattrIgnored(
            "late-setattr-ignored",
            "a size hint counts although a SETATTR reply may still undo it",
            Test("late_setattr_reply_hides_no_data")
        ),
        ExtensionFromOldSize(
            "extension-from-old-size",
            "the kernel extends a file from a size that another mount has raised",
            Test("extension_beside_a_fault_zeroes_no_data")
        ),
        FaultOvertakesWrite(
            "fault-overtakes-write",
            "a page fault caches the old bytes of a direct write, and a store sends them back",
            Test("store_beside_a_direct_write_undoes_nothing")
        ),
        ZeroedGapKept(
            "zeroed-gap-kept",
            "pages stay cached that a write beyond an old size may have zeroed",
            Test("write_beside_a_fault_leaves_no_zeros")
        ),
        ZeroedGapWritten(
            "zeroed-gap-written",
            "a page goes back with the zeros that a write beyond an old size has put there",
            Test("write_beside_a_store_leaves_no_zeros")
        ),
        OtherHintTrusted(
            "other-hint-trusted",
            "a READ looks for no pending write if another request has raised the size meanwhile",
            Test("hint_of_another_request_hides_no_write")
        ),
        LockHolderConfused(
            "lock-holder-confused",
            "a write is taken for an earlier call that held the inode's lock, and stored zeros are lost",
            Test("zeros_stored_before_a_write_are_kept")
        ),
        ZeroedBytesWritten(
            "zeroed-bytes-written",
            "a page goes back with the zeros that its write-back has put over a write",
            Test("write_back_beside_an_extending_write_keeps_its_bytes")
        ),
        LargeFolioReadFails(
            "large-folio-read-fails",
            "the READ of a large folio fails as if it were read-ahead",
            Test("read_of_a_large_folio_does_not_fail")
        ),
        WriteLocksOnePage(
            "write-locks-one-page",
            "a pending write is taken to lock one page of its folio",
            Test("stores_pass_a_write_that_has_locked_a_large_folio")
        ),
        ChangedNameKept(
            "changed-name-kept",
            "a name stays cached after another mount has changed it",
            Test("changed_names_are_seen_at_once")
        ),
        RemovalStampIgnored(
            "removal-stamp-ignored",
            "a verification compares only the suspects, although names were removed",
            Test("no_change_hides_behind_the_removal_stamp")
        ),
        RevokedFileKeepsName(
            "revoked-file-keeps-name",
            "a name keeps its long lifetime without the file's lock",
            Test("new_owner_is_refused_only_briefly")
        ),
        OldOwnerTrusted(
            "old-owner-trusted",
            "the kernel's check of a cached owner is taken as final",
            Test("old_owner_changes_nothing")
        ),
        SentOwnerTrusted(
            "sent-owner-trusted",
            "the kernel is taken to have a new owner once a reply has carried it",
            Test("hidden_old_owner_wins_no_race")
        ),
        GenerationIgnored(
            "generation-ignored",
            "a request reaches the file that has reused its inode number",
            Test("reused_number_is_stale")
        ),
    }
}
