//! Chooses the IDs under which a submitter's programs run.

use mapreduce::{TaskUser, User};
use rustix::process::{getegid, geteuid};
use world::{UserIds, group_name, procfs::Task, user_name};

/// The separate IDs start above the ranges of directory services and of containers.
const FIRST_SEPARATE_ID: u32 = 2_100_000_000;
/// The submitters below this one get an ID below 2^31, which some programs need.
const SMALL_SUBMITTERS: u32 = 40_000_000;

/// The ID for the tasks of `submitter`. It is the same on every worker, since they share the volume.
fn separate_id(submitter: u32) -> Option<u32> {
    let first = if submitter < SMALL_SUBMITTERS { FIRST_SEPARATE_ID } else { 1 << 31 };
    first.checked_add(submitter).filter(|id| *id != u32::MAX)
}

/// Whether `id` is in the ranges for people and their groups.
const fn is_ordinary(id: u32) -> bool {
    matches!(id, 1000..=60_000 | 65_536..FIRST_SEPARATE_ID)
}

/// Whether this process's user namespace has the user and the group `id`.
fn is_mapped(id: u32) -> bool {
    let has = |line: &str| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        matches!(numbers[..], [first, _, count] if (first..first + count).contains(&id.into()))
    };
    let maps = ["uid_map", "gid_map"].map(|file| Task::own().text(file));
    maps.iter().flatten().all(|map| map.lines().any(has))
}

/// A user and a group that serve only `submitter`.
pub(super) fn separate(submitter: &User) -> Result<TaskUser, String> {
    let cannot = |cause: String| {
        format!(
            "this worker cannot run the tasks of user {} under an ID of their own, because {cause}: \
             set `task_user` in its configuration",
            submitter.uid
        )
    };
    let id = separate_id(submitter.uid).ok_or_else(|| cannot("that ID is too high".to_owned()))?;
    if let Some(name) = user_name(id).or_else(|| group_name(id)) {
        return Err(cannot(format!("{name} has the ID {id}")));
    }
    if !is_mapped(id) {
        return Err(cannot(format!("its container lacks the ID {id}")));
    }
    let name = format!("plumeria-task-{}", submitter.uid);
    Ok(TaskUser { ids: UserIds { uid: id, gid: id }, groups: Vec::new(), name })
}

/// The submitter's own IDs, without those of the system and of the worker.
pub(super) fn submitter(submitter: &User) -> Result<TaskUser, String> {
    if !is_ordinary(submitter.uid) || submitter.uid == geteuid().as_raw() {
        return separate(submitter);
    }
    let is_allowed = |gid: &u32| is_ordinary(*gid) && *gid != getegid().as_raw();
    let gid = match Some(submitter.gid).filter(is_allowed) {
        Some(gid) => gid,
        None => separate(submitter)?.ids.gid,
    };
    let groups = submitter.groups.iter().copied().filter(is_allowed).collect();
    let name = user_name(submitter.uid).unwrap_or_else(|| submitter.uid.to_string());
    Ok(TaskUser { ids: UserIds { uid: submitter.uid, gid }, groups, name })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separate_ids_differ_and_are_no_persons() {
        let submitters = [0, 1, 1000, SMALL_SUBMITTERS - 1, SMALL_SUBMITTERS, (1 << 31) - 2];
        let ids = submitters.map(|it| separate_id(it).unwrap());
        assert!(ids.is_sorted_by(|a, b| a < b) && !ids.into_iter().any(is_ordinary), "{ids:?}");
        assert_eq!([(1 << 31) - 1, u32::MAX].map(separate_id), [None; 2]);
    }

    #[test]
    fn submitter_gets_no_id_of_the_system() {
        let of = |uid, gid, groups: &[u32]| {
            let user = User { uid, gid, groups: groups.to_vec(), umask: 0 };
            submitter(&user).map(|it| (it.ids.uid, it.ids.gid, it.groups))
        };
        assert_eq!(of(5001, 5002, &[0, 27, 5003, 65_534]), Ok((5001, 5002, vec![5003])));
        for uid in [0, 33, 999, 65_534, FIRST_SEPARATE_ID + 5001] {
            let id = separate_id(uid).unwrap();
            // A container may lack the separate IDs.
            assert!(
                of(uid, 5002, &[5003]).ok().is_none_or(|it| it == (id, id, Vec::new())),
                "{uid}"
            );
        }
        assert!(of(5001, 0, &[]).ok().is_none_or(|it| it.1 == FIRST_SEPARATE_ID + 5001));
    }
}
