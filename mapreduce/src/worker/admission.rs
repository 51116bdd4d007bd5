//! The checks of a job's identity on a secured cluster: which user a caller may claim, and whether
//! that user can reach the input of a map.

use fs::InodeNo;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use wire::auth::{Grant, GrantKind, Principal};

use super::task::TaskContext;
use crate::{
    data::{files::User, input::links},
    error::Error,
    proto::Piece,
};

/// Maximum number of input paths that are resolved at once.
const MAX_CONCURRENT_LOOKUPS: usize = 8;

/// Whether the caller may run jobs as any user. Workers may, because they take jobs over.
pub(super) fn is_unlimited(caller: &Principal) -> bool {
    caller.has_any(&[GrantKind::Admin, GrantKind::Worker])
        || caller.grants.contains(&Grant::Jobs(None))
}

/// Whether the caller may see the errors, the logs and the paths of a job of the user `uid`.
pub(super) fn may_see(caller: &Principal, uid: Option<u32>) -> bool {
    let is_own = |grant: &Grant| matches!(grant, Grant::Jobs(Some(it)) if Some(it.uid) == uid);
    is_unlimited(caller) || caller.grants.iter().any(is_own)
}

/// Checks that the certificate of a limited caller covers the IDs of `user`.
pub(super) fn check_claim(caller: &Principal, user: &User) -> Result<(), String> {
    let covers = |grant: &Grant| {
        let Grant::Jobs(Some(limit)) = grant else { return false };
        let mut groups = user.groups.iter().chain([&user.gid]);
        limit.uid == user.uid && groups.all(|group| limit.gids.contains(group))
    };
    if caller.grants.iter().any(covers) {
        return Ok(());
    }
    Err(format!(
        "the certificate of {caller} does not allow jobs as user {} with group {}{}; submit the job \
         as the user in the certificate",
        user.uid,
        user.gid,
        user.groups.iter().map(|group| format!(", {group}")).collect::<String>(),
    ))
}

/// Checks that the path of each piece leads the job's user to the piece's inode. Reading by inode
/// number alone would skip the permissions of the directories above the file.
pub(super) async fn check_input(ctx: &TaskContext, pieces: &[Piece]) -> Result<(), Error> {
    if !ctx.options.is_secured || ctx.spec.user.uid == 0 {
        return Ok(());
    }
    let checks: Vec<_> = pieces.iter().map(|piece| check_piece(ctx, piece)).collect();
    stream::iter(checks).buffered(MAX_CONCURRENT_LOOKUPS).try_collect().await
}

async fn check_piece(ctx: &TaskContext, piece: &Piece) -> Result<(), Error> {
    let found = links::follow(ctx.files.as_ref(), &ctx.spec.mounts()?, &piece.path).await?;
    if found.is_some_and(|found| found.ino == InodeNo(piece.ino)) {
        return Ok(());
    }
    let reason = "the file was moved, removed or replaced after the job started".to_owned();
    Err(Error::Input { path: piece.path.clone(), reason })
}

#[cfg(test)]
mod tests {
    use wire::{ClusterId, auth::Principal};

    use super::{User, check_claim, is_unlimited};

    fn principal(grant: &str) -> Principal {
        Principal::new(ClusterId(1), 7, [grant.parse().unwrap()])
    }

    #[test]
    fn certificate_limits_user_and_groups() {
        let limited = principal("jobs:1000:100:200");
        let claim = |uid, gid, groups: &[u32]| {
            check_claim(&limited, &User { uid, gid, groups: groups.to_vec(), umask: 0 }).is_ok()
        };
        assert!(claim(1000, 100, &[]) && claim(1000, 200, &[100, 200]));
        assert!(!claim(0, 100, &[]) && !claim(1001, 100, &[]));
        assert!(!claim(1000, 0, &[]) && !claim(1000, 100, &[200, 300]));
        assert!(!is_unlimited(&limited) && !is_unlimited(&principal("mount")));
        assert!(["jobs", "admin", "worker:7"].iter().all(|grant| is_unlimited(&principal(grant))));
    }
}
