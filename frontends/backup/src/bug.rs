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
        PacksUnchecked(
            "packs-unchecked",
            "a backup does not check that the packs which it needs exist",
            Test("backups_outlast_disasters")
        ),
        StoredBlocksTrusted(
            "stored-blocks-trusted",
            "a restore takes every block that the volume stores for the right one",
            Test("backups_outlast_disasters")
        ),
        ForkUnnoticed(
            "fork-unnoticed",
            "a volume continues its lineage although that has gone on without it",
            Test("old_image_begins_a_lineage_and_displaces_nothing")
        ),
    }
}
