//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {
        SplitLosesRange(
            "split-loses-range",
            "splitting a span drops its right part",
            Simulation
        ),
        RevokeForgotten(
            "revoke-forgotten",
            "a new holder gets no revocation for existing waiters",
            Simulation
        ),
        SharedIgnored(
            "shared-ignored",
            "shared holders do not block a writer",
            Simulation
        ),
        RecoveryReassigned(
            "recovery-reassigned",
            "a dead recoverer's work is reassigned before the recoverer is recovered",
            Simulation
        ),
        NotRecovered(
            "not-recovered",
            "an expired session's locks are released without recovery",
            Simulation
        ),
        NoFirstLease(
            "no-first-lease",
            "a new leader expires sessions without giving them a full lease",
            Simulation
        ),
        DoomedAtOnce(
            "doomed-at-once",
            "an unresponsive holder loses its locks before its lease ends",
            Simulation
        ),
        RenewalByDeposed(
            "renewal-by-deposed",
            "a deposed leader acknowledges renewals",
            Simulation
        ),
        ListenAtDeposed(
            "listen-at-deposed",
            "a deposed leader opens an event stream",
            Simulation
        ),
        PausedUsesGrant(
            "paused-uses-grant",
            "a client uses a lock without checking its lease",
            Simulation
        ),
        ReleaseBeforeFlush(
            "release-before-flush",
            "a lock is released before the flush completes",
            Simulation
        ),
        PinIgnored(
            "pin-ignored",
            "a revocation does not wait for pins",
            Simulation
        ),
        GoingIsPinned(
            "going-is-pinned",
            "a lock that is being revoked is pinned for a new caller",
            Simulation
        ),
        RecoveredEarly(
            "recovered-early",
            "a recovery is reported before it completes",
            Simulation
        ),
        ChangeTwice(
            "change-twice",
            "a retried registry operation is applied twice",
            Simulation
        ),
        BatchTwice(
            "batch-twice",
            "a retried batch of lock operations is applied twice",
            Simulation
        ),
        LateNewsBelieved(
            "late-news-believed",
            "a late session update revives an ended session",
            Simulation
        ),
        NumbersFallOverAMove(
            "numbers-fall-over-a-move",
            "the destination of a move ignores the source's grant numbers",
            Simulation
        ),
        WaitersLostInAMove(
            "waiters-lost-in-a-move",
            "a move drops the group's waiters",
            Simulation
        ),
        SeenIgnored(
            "seen-ignored",
            "a shard ignores the grant numbers that clients have seen",
            Simulation
        ),
        LoserBelieved(
            "loser-believed",
            "a clerk accepts events from a shard that no longer serves the group",
            Simulation
        ),
        EstateOfHomeOnly(
            "estate-of-home-only",
            "a recoverer gets only the locks on the home shard",
            Simulation
        ),
    }
    test_only {
        RecoveredUnderLoan(
            "recovered-under-loan",
            "a replaced session's locks are released while its replies are still in use",
            Test("replaced_lender_keeps_its_locks_for_a_term")
        ),
        RecovererOfOtherVolume(
            "recoverer-of-other-volume",
            "a client of another volume recovers a session, and replays no journal",
            Test("only_a_session_of_the_namespace_recovers")
        ),
        LeaseFromAnswer(
            "lease-from-answer",
            "the client counts its lease from the renewal's reply",
            Test("lease_counts_from_renewal_send_time")
        ),
        CrashOfOtherSession(
            "crash-of-other-session",
            "the report of a crash ends another session with the same ID",
            Test("crash_report_ends_only_its_own_session")
        ),
        TransferServesWaiters(
            "transfer-serves-waiters",
            "a transfer releases each lock before it grants it, so a waiter gets it in between",
            Test("lock_schedules_transfer_locks")
        ),
        TransferOfHomeOnly(
            "transfer-of-home-only",
            "a transfer moves only the locks on the home shard",
            Test("lock_schedules_transfer_locks")
        ),
        TenDigitSequence(
            "ten-digit-sequence",
            "a queue in the registry compares only the last ten digits of its entries",
            Test("order_holds_beyond_ten_digits")
        ),
        JeopardyUsesLocks(
            "jeopardy-uses-locks",
            "a client uses its locks while it waits for the renewal of a lapsed lease",
            Test("lock_schedules_resume_sessions")
        ),
        ResumeAfterExpiry(
            "resume-after-expiry",
            "a client resumes a session that the service has expired",
            Test("expired_session_does_not_resume")
        ),
        FirstBackExpiresOthers(
            "first-back-expires-others",
            "a waiter that was cut off itself expires a silent holder at once",
            Test("waiter_that_was_cut_off_gives_the_holder_a_lease")
        ),
        RenewalHidesForfeiture(
            "renewal-hides-forfeiture",
            "a session renews before it has dropped the locks that were taken from it",
            Test("cluster_schedules_outlast_outages")
        ),
        SilentHolderBlocks(
            "silent-holder-blocks",
            "a silent session is kept although another one waits for its lock",
            Test("waiter_gets_the_lock_when_the_lease_ends")
        ),
        SilentSessionExpires(
            "silent-session-expires",
            "a retained session expires with its lease",
            Test("cluster_schedules_outlast_outages")
        ),
        SilentRecoverer(
            "silent-recoverer",
            "a silent session is assigned a recovery, and expired for it",
            Test("silent_session_is_assigned_no_recovery")
        ),
    }
}
