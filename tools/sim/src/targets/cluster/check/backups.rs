//! The names of the invariants of backups and restores, which the schedule's backup client checks.

pub(in crate::targets::cluster) const COMPLETE: &str = "R1 the listed changes are complete";
pub(in crate::targets::cluster) const RESTORED: &str = "R2 a restored volume equals its backup";
pub(in crate::targets::cluster) const CONSENT: &str = "R3 only a changed volume needs --overwrite";
pub(in crate::targets::cluster) const SYNCED: &str = "F1 what was synced after a restore survives";
