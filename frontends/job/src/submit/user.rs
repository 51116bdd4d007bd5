//! The user as whom a job is submitted.

use mapreduce::User;
use wire::auth::Grant;
use world::World;

/// If this node's certificate is limited to `user`, keeps only the certificate's groups, because
/// workers refuse any other.
pub(super) fn limit_to_certificate(world: &World, user: &mut User) {
    let grants = wire::tls::credentials(world).map(|credentials| credentials.principal().grants);
    let limit = grants.into_iter().flatten().find_map(|grant| match grant {
        Grant::Jobs(Some(limit)) if limit.uid == user.uid => Some(limit),
        _ => None,
    });
    if let Some(limit) = limit {
        user.groups.retain(|group| limit.gids.contains(group));
        if !limit.gids.contains(&user.gid) {
            user.gid = limit.gids.first().copied().unwrap_or(user.gid);
        }
    }
}

/// The credentials and the umask of this process.
pub fn current_user() -> User {
    use rustix::{fs::Mode, process};
    // The umask can only be read by setting it. The temporary value is restrictive, in case another
    // thread creates a file meanwhile.
    let umask = process::umask(Mode::RWXG | Mode::RWXO);
    process::umask(umask);
    User {
        uid: process::geteuid().as_raw(),
        gid: process::getegid().as_raw(),
        groups: process::getgroups().unwrap_or_default().iter().map(|gid| gid.as_raw()).collect(),
        umask: umask.as_raw_mode(),
    }
}
