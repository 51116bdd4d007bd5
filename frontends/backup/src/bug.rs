//! The seeded bugs of this crate, and the check that catches each. See [`world::bug`].

world::seeded_bugs! {
    simulated {}
    test_only {
        LostLockUnnoticed(
            "lost-lock-unnoticed",
            "a backup or a prune continues after another command has removed its lock",
            Test("repository_outlasts_faults")
        ),
        PendingManifestCounts(
            "pending-manifest-counts",
            "a manifest counts before its writer has found its lock intact",
            Test("repository_outlasts_faults")
        ),
    }
}
