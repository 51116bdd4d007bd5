//! Finds or requests the snapshot that keeps what a restore is about to change.

use std::time::Duration;

use fs::{ListedSnapshot, UndoReply};
use runtime::{control, launch};
use rustix::io::Errno;

use crate::{newer::is_same, subject::Subject};

/// An earlier snapshot for undoing is used again only up to this age, so that most of its life is left.
const MAX_REUSE_SECONDS: u64 = 24 * 3600;

/// A snapshot that has the path of `target` as it is at `now`, in seconds since 1970.
///
/// # Errors
/// Why there is none after `timeout`.
pub fn way_back(target: &Subject, now: i64, timeout: Duration) -> Result<ListedSnapshot, String> {
    let has_target = |snapshot: &&ListedSnapshot| {
        let states = target.find_in(snapshot).ok().flatten().zip(target.current().ok().flatten());
        snapshot.created.abs_diff(now) < MAX_REUSE_SECONDS
            && states.is_some_and(|(saved, current)| is_same(&saved, &current))
    };
    if let Some(snapshot) = target.undo_snapshots.last().filter(has_target) {
        return Ok(snapshot.clone());
    }
    let mut reply = Ok(UndoReply::Later);
    launch::wait(timeout, || {
        reply = request(target, timeout);
        reply != Ok(UndoReply::Later)
    });
    match reply? {
        UndoReply::Taken(snapshot) => Ok(snapshot),
        UndoReply::Refused(reason) => Err(reason),
        UndoReply::Later => Err("it is too soon after the last one".to_owned()),
    }
}

fn request(target: &Subject, timeout: Duration) -> Result<UndoReply, String> {
    let mountpoint = target.mountpoint.clone();
    let ask = move || {
        let mut value = vec![0; 4096];
        let length = rustix::fs::getxattr(&mountpoint, UndoReply::ATTRIBUTE, &mut value[..])?;
        Ok::<_, Errno>(UndoReply::decode(&value[..length]))
    };
    match control::with_timeout(timeout, ask).map_err(|error| error.to_string())? {
        Ok(reply) => reply.ok_or_else(|| "the reply is malformed".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
