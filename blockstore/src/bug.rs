//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {
        AnswerBeforeTail(
            "answer-before-tail",
            "the head acknowledges a write before its successors have it",
            Simulation
        ),
        FlushNothing(
            "flush-nothing",
            "a flush is acknowledged without a commit",
            Simulation
        ),
        RestartAsInSync(
            "restart-as-in-sync",
            "a server that lost its unflushed writes registers as up to date",
            Simulation
        ),
        ConfirmAtOnce(
            "confirm-at-once",
            "a fence is confirmed while a write of its session is in flight",
            Test("fence_waits_for_mutations_in_flight")
        ),
        ShowUncommitted(
            "show-uncommitted",
            "a replica returns data that the tail may not have yet",
            Test("head_hides_a_write_that_the_tail_lacks")
        ),
        ForgetSequences(
            "forget-sequences",
            "a retry is treated as a new mutation",
            Simulation
        ),
        IgnoreLease(
            "ignore-lease",
            "a server keeps serving without a lease",
            Simulation
        ),
        CutTooEarly(
            "cut-too-early",
            "the map expires a server before its lease has ended",
            Test("silent_servers_expire_then_are_abandoned")
        ),
        IgnoreVersion(
            "ignore-version",
            "requests for another chain version are served",
            Simulation
        ),
        HighestWins(
            "highest-wins",
            "a resync picks the highest block version, even from an out-of-date replica",
            Test("higher_version_on_joiner_is_replaced")
        ),
        JoinEmpty(
            "join-empty",
            "a new member serves without the blocks that it is missing",
            Simulation
        ),
        AdmitFenced(
            "admit-fenced",
            "the head does not check whether a session is fenced",
            Simulation
        ),
        WriteIntoSnapshot(
            "write-into-snapshot",
            "the head applies a mutation to an epoch that a snapshot has ended",
            Simulation
        ),
        SkipCopyOnWrite(
            "skip-copy-on-write",
            "the first write to a block in an epoch does not keep the rest of the block",
            Simulation
        ),
        CollectSnapshotBlocks(
            "collect-snapshot-blocks",
            "garbage collection deletes versions that only a snapshot reads",
            Simulation
        ),
        CollectCloneBlocks(
            "collect-clone-blocks",
            "garbage collection deletes versions that only a clone reads",
            Simulation
        ),
        PurgeNeededWhiteout(
            "purge-needed-whiteout",
            "garbage collection deletes a whiteout that still hides an older version",
            Simulation
        ),
    }
    test_only {
        AppendAfterSeal(
            "append-after-seal",
            "a journal replica accepts a batch of a session that is being recovered",
            Test("sealed_journal_accepts_no_batch")
        ),
        CommitOnOneReplica(
            "commit-on-one-replica",
            "a journal batch counts as committed once one replica has it",
            Test("commit_needs_a_majority")
        ),
        RecoverFromOneReplica(
            "recover-from-one-replica",
            "recovery reads a journal from one replica instead of a read quorum",
            Test("seal_needs_a_read_quorum")
        ),
        ConfirmUnflushed(
            "confirm-unflushed",
            "a fence is confirmed while writes of its session are only in memory",
            Test("fence_flushes_the_writes_of_its_session")
        ),
        PurgeBeforeSync(
            "purge-before-sync",
            "a version is purged before all members know that its snapshot was deleted",
            Test("purge_waits_until_members_know_of_the_deletion")
        ),
        ReadPurgedBlock(
            "read-purged-block",
            "a read returns zeros for a version that was purged while it ran",
            Test("read_is_repeated_after_a_purge")
        ),
        FoundRecordUnsynced(
            "found-record-unsynced",
            "a journal record left by a killed block server is assumed to be synced",
            Test("inherited_record_survives_power_loss")
        ),
        JournalUnsynced(
            "journal-unsynced",
            "a small write is acknowledged before the block server's journal is synced",
            Test("power_cut_keeps_committed_pages")
        ),
        SlotsGivenEarly(
            "slots-given-early",
            "a freed slot is reused while the durable index still refers to it",
            Test("power_cut_keeps_committed_pages")
        ),
        FoundExtentUnsynced(
            "found-extent-unsynced",
            "the name of an extent file created by a killed block server is assumed to be synced",
            Test("inherited_extent_survives_power_loss")
        ),
        ExtentsUnsynced(
            "extents-unsynced",
            "the index is synced before the extent files that it refers to",
            Test("power_cut_keeps_committed_pages")
        ),
        CleanMarkStays(
            "clean-mark-stays",
            "a killed block server is treated as cleanly stopped",
            Test("crash_keeps_only_committed_writes")
        ),
        JournalOvertakes(
            "journal-overtakes",
            "a small write is acknowledged while earlier writes to its chunk are still being \
             checkpointed",
            Test("light_commit_overtakes_other_chunks_only")
        ),
        EmptyGenerationStays(
            "empty-filling-stays",
            "after a restart the index keeps an empty journal generation, so the next restart \
             misses the newest one",
            Test("light_commits_survive_two_crashes")
        ),
        UnboundedWindow(
            "unbounded-window",
            "a client sends all its requests at once, however slow its link is",
            Test("cluster_keeps_slow_links_busy_with_useful_bytes")
        ),
        FreeHedges(
            "free-hedges",
            "every read that takes 10 ms is also sent to a second replica",
            Test("cluster_keeps_slow_links_busy_with_useful_bytes")
        ),
        QueueGoesToOldChain(
            "queue-goes-to-old-chain",
            "after a change of a chain, all waiting requests are first sent to the old one",
            Test("new_chain_repeats_only_the_requests_in_flight")
        ),
        DropOutdatedCopies(
            "drop-outdated-copies",
            "a server that returns drops its copies, although their replacements are not finished",
            Test("machine_that_returns_is_sent_only_what_it_missed")
        ),
        ChargeWrittenBytes(
            "charge-written-bytes",
            "a server counts a small write by its bytes, although it takes a whole slot",
            Test("client_without_a_grant_stops_no_server")
        ),
        OnlyHeadRefuses(
            "only-head-refuses",
            "a head admits writes although another member's disk is full",
            Test("client_without_a_grant_stops_no_server")
        ),
        TrustCachedJournal(
            "trust-cached-journal",
            "a record of the engine's journal whose sync has failed counts as durable after a restart",
            Test("failed_sync_leaves_no_hole_in_the_engine")
        ),
        TrustCachedFrames(
            "trust-cached-frames",
            "a batch of a journal replica whose sync has failed counts as durable after a restart",
            Test("failed_sync_leaves_no_hole_in_a_replica")
        ),
        HungCopyCounts(
            "hung-copy-counts",
            "a machine stays in maintenance although a hung disk stops its chains",
            Test("maintenance_ends_for_a_chain_with_a_stalled_member")
        ),
        TimeOnlyFinishedSyncs(
            "time-only-finished-syncs",
            "a disk that hangs reports a latency of zero",
            Test("cluster_works_around_each_half_failure")
        ),
        NeedTwoReporters(
            "need-two-reporters",
            "a broken link between two block servers excludes neither",
            Test("cluster_works_around_each_half_failure")
        ),
        ProbeWithSmallPackets(
            "probe-with-small-packets",
            "probes pass a path that loses all large packets",
            Test("cluster_works_around_each_half_failure")
        ),
        ReadmitStalledServer(
            "readmit-stalled-server",
            "a server returns to its chains although its fault lasts",
            Test("cluster_works_around_each_half_failure")
        ),
        ListNoDiscards(
            "list-no-discards",
            "the list of changed blocks omits those that were discarded",
            Test("changes_are_listed_by_block_and_by_page")
        ),
        ListOnlyNewer(
            "list-only-newer",
            "the list of changed blocks omits those that a revert has taken back",
            Test("changes_cover_reverts_and_clones")
        ),
        ListOnePage(
            "list-one-page",
            "a listing of changed blocks asks for each group only once",
            Test("listing_continues_across_a_split_and_a_new_head")
        ),
        ListDeletedSnapshot(
            "list-deleted-snapshot",
            "a server lists the changes of a snapshot whose blocks are being deleted",
            Test("snapshot_that_is_deleted_during_a_listing_is_refused")
        ),
        ChunksOmitMemory(
            "chunks-omit-memory",
            "the record of chunks lacks the changes that await a checkpoint",
            Test("chunk_rows_agree_with_the_blocks_after_every_step")
        ),
        ForgetEndedViews(
            "forget-ended-views",
            "garbage collection does not look where a deleted view differed from the others",
            Test("new_garbage_is_in_a_suspect_epoch")
        ),
        FillFragmentsFirst(
            "fill-fragments-first",
            "a large file is scattered over the free slots between other blocks",
            Test("large_file_lies_in_runs_on_an_aged_disk")
        ),
        ScrubOnlyAsMember(
            "scrub-only-as-member",
            "a scrub omits the groups in which its server is catching up, and does not count them",
            Test("scrub_verifies_or_counts_the_groups_that_catch_up")
        ),
        RecordSyncs(
            "record-syncs",
            "each sync of the catalog leaves a deduplication record in every chain",
            Test("snapshots_leave_no_record")
        ),
        KeepEndedSessions(
            "keep-ended-sessions",
            "the fence watermark advances only for fenced sessions, so closed ones keep their state",
            Test("ended_session_leaves_no_state")
        ),
        RemoveUnreplayedJournal(
            "remove-unreplayed-journal",
            "a journal replica is removed while a disaster recovery still needs it",
            Test("journal_outlives_a_watermark_without_a_source")
        ),
        RemoveJournalReplica(
            "remove-journal-replica",
            "a block server is removed while a journal has a replica there",
            Test("removal_waits_for_journals")
        ),
        IgnoreLostCommits(
            "ignore-lost-commits",
            "a server with the only copy starts from an older state after its disk lost a commit",
            Test("damaged_last_commit_of_an_only_copy_is_refused")
        ),
        LoseWithoutConsent(
            "lose-without-consent",
            "a journal is recovered without a read quorum, and nobody is asked",
            Test("seal_without_a_quorum_waits_for_consent")
        ),
        ReplaceWithoutConsent(
            "replace-without-consent",
            "a node's block server takes an empty directory for a replaced disk",
            Test("absent_disk_is_awaited_and_left_empty")
        ),
        AdmitClone(
            "admit-clone",
            "a clone that advertises the address of a running block server takes its place",
            Test("cluster_schedules_pass_with_full_coverage")
        ),
        TrustOldCopy(
            "trust-old-copy",
            "a server that starts from an image of a clean stop counts as up to date",
            Test("old_copy_of_a_clean_stop_is_not_up_to_date")
        ),
        AdmitOldImage(
            "admit-old-image",
            "a server that runs on an old image of its disk counts as a copy of its chains",
            Test("cluster_schedules_pass_with_full_coverage")
        ),
        ReplaceInMaintenance(
            "replace-in-maintenance",
            "the replicas of a machine in maintenance are reassigned while it is off",
            Test("cluster_schedules_pass_with_full_coverage")
        ),
        BackfillTakesMargin(
            "backfill-takes-margin",
            "a repair or a drain fills its target up to the reserve",
            Test("backfills_leave_the_margin_to_the_writers")
        ),
        KeepFillingDisk(
            "keep-filling-disk",
            "a disk keeps its share of the groups although it is fuller than the others",
            Test("small_disk_does_not_stop_the_writes")
        ),
    }
}
