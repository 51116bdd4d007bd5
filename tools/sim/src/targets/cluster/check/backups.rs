//! The names of the invariants of backups and restores, which the schedule checks itself.

pub(in crate::targets::cluster) const COMPLETE: &str = "R1 the listed changes are complete";
pub(in crate::targets::cluster) const RESTORED: &str = "R2 a restored volume equals its backup";
pub(in crate::targets::cluster) const CONSENT: &str = "R3 only a changed volume needs --overwrite";
pub(in crate::targets::cluster) const INTACT: &str = "R4 a listed backup equals its snapshot";
pub(in crate::targets::cluster) const RETAINED: &str = "R5 only the retention removes a backup";
pub(in crate::targets::cluster) const USABLE: &str = "R6 no failed command blocks a repository";
pub(in crate::targets::cluster) const SYNCED: &str = "F1 what was synced after a restore survives";
pub(in crate::targets::cluster) const DESCENT: &str = "R7 a standby follows only its own data";
pub(in crate::targets::cluster) const MOMENT: &str = "R8 a snapshot of an export shows one moment";
