//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {
        ReleaseUnflushed(
            "release-unflushed",
            "a lock is released before its metadata is checkpointed",
            Test("online_check_quiesces_mounts")
        ),
        ReleaseUnwritten(
            "release-unwritten",
            "a lock is released before its data is written back",
            Test("concurrent_appends_do_not_overwrite")
        ),
        SnapshotUnwritten(
            "snapshot-unwritten",
            "the snapshot barrier is released before file data is written back",
            Test("snapshot_has_all_completed_changes")
        ),
        SnapshotUnflushed(
            "snapshot-unflushed",
            "the snapshot barrier is released before the journal is checkpointed",
            Test("snapshot_has_all_completed_changes")
        ),
        RenameSkipsClosedFiles(
            "rename-skips-closed-files",
            "the rename of a directory is committed before the data of closed files",
            Test("renamed_directory_has_its_closed_files")
        ),
        OnlyDirtyPagesKept(
            "only-dirty-pages-kept",
            "a kept copy lacks the data that was written back and not committed",
            Test("volume_and_kept_copy_together_have_every_write")
        ),
        KeepOldLoads(
            "keep-old-loads",
            "a load is cached although its lock was revoked during the read",
            Test("inode_whose_lock_left_during_its_read_is_reloaded")
        ),
        ReplayAnyGrant(
            "replay-any-grant",
            "replay ignores the grant under which a change was made",
            Test("each_change_needs_its_lock_and_grant")
        ),
        ReplayAnyVersion(
            "replay-any-version",
            "replay applies a change to a block that is newer",
            Test("replay_keeps_newer_blocks")
        ),
        RecoverUnfenced(
            "recover-unfenced",
            "a dead session is not fenced before its journal is replayed",
            Test("session_without_journal_is_fenced")
        ),
        RecoverUnsealed(
            "recover-unsealed",
            "recovery ignores the records that only the journal's replicas have",
            Simulation
        ),
        UnlistBeforeCopy(
            "unlist-before-copy",
            "recovery removes the replicas from the journal's header before the ring has their records",
            Simulation
        ),
        DeleteBeforeCopy(
            "delete-before-copy",
            "recovery deletes the journal's replicas before the ring has their records",
            Simulation
        ),
        SkipMark(
            "skip-mark",
            "recovery leaves data in free extents",
            Test("space_segments_are_marked_dirty")
        ),
        KernelKeeps(
            "kernel-keeps",
            "the kernel cache is not invalidated when a lock is revoked",
            Test("revocation_invalidates_kernel_cache")
        ),
        ReuseUndiscarded(
            "reuse-undiscarded",
            "a freed extent is reused without being discarded",
            Test("full_disk_fails_the_write")
        ),
        FreeBeforeLog(
            "free-before-log",
            "an extent is discarded before the change that makes it unreachable is committed",
            Test("undone_unlink_keeps_the_data")
        ),
        TrimEarly(
            "trim-early",
            "the journal is trimmed before the checkpoint is flushed",
            Test("trimmed_journal_survives_power_loss")
        ),
        SyncUnlogged(
            "sync-unlogged",
            "fsync returns before the journal is committed",
            Test("fsynced_data_survives_power_loss")
        ),
        ExposeUnflushed(
            "expose-unflushed",
            "extents and sizes are journaled before the data is durable",
            Test("renamed_file_is_complete_after_crash")
        ),
        KeepInline(
            "keep-inline",
            "an inline page is not cancelled when newer data is written to its extent",
            Test("overwritten_page_is_cancelled_once")
        ),
        LoanOutlivesTerm(
            "loan-outlives-term",
            "a borrower uses a loan for longer than its term",
            Simulation
        ),
        LoanAfterRecall(
            "loan-after-recall",
            "a loan is used although its recall arrived first",
            Simulation
        ),
        ChangeWhileLent(
            "change-while-lent",
            "a lent inode is changed without a recall",
            Simulation
        ),
        ReleaseWhileLent(
            "release-while-lent",
            "the lock of a lent inode is released without a recall",
            Simulation
        ),
        RecallTimeoutEarly(
            "recall-timeout-early",
            "a lender gives up a recall before the term is over",
            Simulation
        ),
        ChangeUnderLoan(
            "change-under-loan",
            "a change counts a loan as the exclusive lock",
            Test("open_for_writing_moves_the_lock_once")
        ),
        SyncUnderLoan(
            "sync-under-loan",
            "fsync counts a loan as the lock",
            Test("fsync_keeps_the_data_of_a_borrowed_file")
        ),
        LenderNotCommitted(
            "lender-not-committed",
            "fsync does not make the lenders of directories commit",
            Test("fsync_keeps_a_path_that_the_lender_renamed")
        ),
        FreeWhileBorrowed(
            "free-while-borrowed",
            "a file is freed before its borrower has answered the recall",
            Test("unlinked_file_is_kept_for_a_silent_borrower")
        ),
        AppendUncommitted(
            "append-uncommitted",
            "a forwarded append is answered before it is committed",
            Test("holder_dies_at_any_time")
        ),
        AppendUnseen(
            "append-unseen",
            "the holder's kernel keeps the size from before a forwarded append",
            Test("holders_kernel_sees_the_record")
        ),
    }
    test_only {
        LoanOfReusedInode(
            "loan-of-reused-inode",
            "a handle of a lost file reaches the next file with its number",
            Test("handle_of_a_lost_file_stays_stale")
        ),
        AppendNoReceipt(
            "append-no-receipt",
            "a forwarded append is committed without its receipt",
            Test("holder_dies_at_any_time")
        ),
        AppendDuplicate(
            "append-duplicate",
            "a repeated request for an append is performed again",
            Test("repeated_request_appends_once")
        ),
        KeepWrittenExtent(
            "keep-written-extent",
            "a run is kept whole although one of its pages is written",
            Test("read_ahead_sees_concurrent_changes")
        ),
        LogBlankedEarly(
            "log-blanked-early",
            "recovery clears the journal before the replayed blocks are flushed",
            Test("interrupted_recovery_is_idempotent")
        ),
        OnlyNewsWritten(
            "only-news-written",
            "recovery skips blocks that the dead session wrote but did not flush",
            Test("replay_flushes_before_clearing_journal")
        ),
        KeepCacheToken(
            "keep-cache-token",
            "read replicas keep their caches after the recovery of a writer",
            Test("replica_shows_uncommitted_overwrite_of_dead_writer")
        ),
        RetryKeepsVersion(
            "retry-keeps-version",
            "a write-back that is retried after a snapshot keeps the inode's version",
            Test("replica_shows_partial_retry_of_failed_write_back")
        ),
        RepairKeepsCacheToken(
            "repair-keeps-cache-token",
            "read replicas keep their caches after a repair",
            Test("replica_shows_interrupted_repair")
        ),
        SalvageKeepsCacheToken(
            "salvage-keeps-cache-token",
            "read replicas keep their caches after a disaster recovery",
            Test("replica_shows_overwrite_after_disaster_recovery")
        ),
        KeepEarlyLoads(
            "keep-early-loads",
            "a load is cached although its lock was acquired during the read",
            Test("inode_read_before_its_lock_is_reloaded")
        ),
        SlowWriteStalls(
            "slow-write-stalls",
            "write-back on a slow link counts as stalled, so syncs also go through the journal",
            Test("cluster_keeps_slow_links_busy_with_useful_bytes")
        ),
        MappablePagesKept(
            "mappable-pages-kept",
            "a file is lent although a program can change its pages through a mapping",
            Test("stores_through_a_mapping_are_seen_under_loans")
        ),
        DetachedWriteOvertaken(
            "detached-write-overtaken",
            "newer data is written to a page that a stalled write-back may still reach",
            Test("late_write_does_not_undo_a_sync")
        ),
        HandoverWithoutFlush(
            "handover-without-flush",
            "a file system passes its locks to its successor without the last flush",
            Test("cluster_schedules_reload_mounts")
        ),
        LossOmitsRecordInFlight(
            "loss-omits-record-in-flight",
            "a lost session does not report the changes whose commit had begun",
            Test("loss_includes_the_record_in_flight")
        ),
        WriteUnannounced(
            "write-unannounced",
            "data is written to a free extent that the write intents do not list",
            Test("recovery_clears_what_was_in_flight")
        ),
        AbandonedWritesContinue(
            "abandoned-writes-continue",
            "a failed write-back ends while some of its writes are in flight",
            Test("failed_write_back_waits_for_its_other_writes")
        ),
        SnapshotSkipsFailedFiles(
            "snapshot-skips-failed-files",
            "a file whose write-back has failed is not written again for a snapshot",
            Test("replica_shows_a_write_once_the_disk_has_space")
        ),
        TruncationUnlisted(
            "truncation-unlisted",
            "a journal record is dropped although its truncated file still has its extents",
            Test("recovery_lists_the_truncations_in_the_journal")
        ),
        IntentsIgnored(
            "intents-ignored",
            "recovery ignores the write intents, so that all free extents are discarded",
            Test("requests_after_a_crash_follow_what_was_in_flight")
        ),
        RecheckTakesBarrier(
            "recheck-takes-barrier",
            "an idle mount takes the snapshot barrier to check an orphan that is open elsewhere",
            Test("open_orphan_does_not_count_as_a_change")
        ),
        CheckpointGivesUp(
            "checkpoint-gives-up",
            "a checkpoint fails when its flush finds the disk full",
            Test("checkpoint_waits_for_a_flush_without_space")
        ),
        ChargePages(
            "charge-pages",
            "a mount counts a page in a hole by its size, although it takes a whole block",
            Test("accepted_writes_fit_on_the_servers")
        ),
        CopiesAreFree(
            "copies-are-free",
            "a mount does not count the blocks of metadata that a snapshot makes the servers copy",
            Test("changes_under_a_snapshot_fit_on_the_servers")
        ),
        InternalSessionCounts(
            "internal-session-counts",
            "a session of the cluster itself makes a revert or a repair refuse",
            Test("commands_wait_for_internal_sessions")
        ),
        ReplicaIgnoresDeletions(
            "replica-ignores-deletions",
            "a read replica reads a deleted file's inode in the next snapshot",
            Test("open_files_outlive_their_inode_number")
        ),
        RestoreKeepsVersions(
            "restore-keeps-versions",
            "restored metadata keeps the grant numbers of the source cluster",
            Test("changes_synced_after_a_restore_survive_a_crash")
        ),
        RestoreUnmarked(
            "restore-unmarked",
            "a volume can be mounted while it is being restored",
            Test("restores_equal_their_snapshots")
        ),
        RestoreKeepsCacheToken(
            "restore-keeps-cache-token",
            "a read replica keeps its cache across a restore",
            Test("replica_follows_restores")
        ),
        ForfeitedCacheKept(
            "forfeited-cache-kept",
            "a mount keeps what it has cached under a lock that was taken from its silent session",
            Test("cluster_schedules_outlast_outages")
        ),
        ForfeitedFileStaysOpen(
            "forfeited-file-stays-open",
            "a session resumes although another mount may have freed a file that it has open",
            Test("open_file_is_forfeited_only_with_its_open_lock")
        ),
        SnapshotNameCached(
            "snapshot-name-cached",
            "the kernel may cache the name of a snapshot, which a later one can get",
            Test("name_of_a_snapshot_is_never_cached")
        ),
    }
}
