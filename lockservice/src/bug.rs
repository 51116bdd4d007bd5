//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {
        SplitLosesRange(
            "split-loses-range",
            "a range that is split loses its right part",
            Simulation
        ),
        RevokeForgotten(
            "revoke-forgotten",
            "a new holder is not told who waits already",
            Simulation
        ),
        SharedIgnored(
            "shared-ignored",
            "shared holders do not stand in a writer's way",
            Simulation
        ),
        RecoveryReassigned(
            "recovery-reassigned",
            "a dead recoverer's dead pass on before it is recovered",
            Simulation
        ),
        NotRecovered(
            "not-recovered",
            "a session that dies is forgotten at once",
            Simulation
        ),
        NoFirstLease(
            "no-first-lease",
            "a new leader expires whom it has not heard yet",
            Simulation
        ),
        DoomedAtOnce(
            "doomed-at-once",
            "a holder that does not answer loses its locks before its lease",
            Simulation
        ),
        RenewalByDeposed(
            "renewal-by-deposed",
            "a deposed leader answers renewals",
            Simulation
        ),
        ListenAtDeposed(
            "listen-at-deposed",
            "a deposed leader opens a session's stream",
            Simulation
        ),
        PausedUsesGrant(
            "paused-uses-grant",
            "a client uses what it holds without a look at the clock",
            Simulation
        ),
        ReleaseBeforeFlush(
            "release-before-flush",
            "a lock is released before the flush is done",
            Simulation
        ),
        PinIgnored(
            "pin-ignored",
            "a revocation does not wait for who uses the lock",
            Simulation
        ),
        GoingIsPinned(
            "going-is-pinned",
            "what is just being given up is handed to whoever asks",
            Simulation
        ),
        RecoveredEarly(
            "recovered-early",
            "the service is told of a recovery that is not done",
            Simulation
        ),
        ChangeTwice(
            "change-twice",
            "a repeated change of the registry happens again",
            Simulation
        ),
        BatchTwice(
            "batch-twice",
            "a repeated batch of asks is done again",
            Simulation
        ),
        LateNewsBelieved(
            "late-news-believed",
            "a shard brings back a session that is long gone",
            Simulation
        ),
        NumbersFallOverAMove(
            "numbers-fall-over-a-move",
            "the gaining shard goes on with its own numbers",
            Simulation
        ),
        WaitersLostInAMove(
            "waiters-lost-in-a-move",
            "whoever waits for a group that moves is forgotten",
            Simulation
        ),
        SeenIgnored(
            "seen-ignored",
            "a shard does not go past the numbers that clients have seen",
            Simulation
        ),
        LoserBelieved(
            "loser-believed",
            "a clerk believes a shard that has lost a group",
            Simulation
        ),
        EstateOfHomeOnly(
            "estate-of-home-only",
            "a recoverer is told only of the locks at home",
            Simulation
        ),
    }
    test_only {
        LeaseFromAnswer(
            "lease-from-answer",
            "the client counts its lease from the answer",
            Test("a_renewal_counts_from_before_it_was_sent")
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
