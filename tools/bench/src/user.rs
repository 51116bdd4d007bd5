//! Runs workloads as an ordinary user, within a process of root.
//!
//! Linux keeps credentials for each thread, and new threads and programs inherit them. The saved ids
//! stay those of root, so a thread can switch back.

use anyhow::{Context as _, Result};
use rustix::{
    process::{Gid, Uid, geteuid},
    thread::{set_thread_res_gid, set_thread_res_uid},
};

/// The user and the group of the workloads.
const NOBODY: u32 = 65534;

/// Restores the earlier user of the thread on drop. Holds none if the process is not root's.
#[must_use]
pub(crate) struct Switched(Option<u32>);

/// Makes this thread an ordinary user's.
pub(crate) fn nobody() -> Result<Switched> {
    switch(NOBODY).context("become an ordinary user")
}

/// Makes this thread root's again, to control servers and mounts.
pub(crate) fn root() -> Result<Switched> {
    switch(0).context("become root")
}

fn switch(id: u32) -> Result<Switched> {
    let earlier = geteuid().as_raw();
    if set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT).is_err() {
        return Ok(Switched(None));
    }
    set_thread_res_gid(Gid::from_raw(id), Gid::from_raw(id), Gid::ROOT)?;
    set_thread_res_uid(Uid::from_raw(id), Uid::from_raw(id), Uid::ROOT)?;
    Ok(Switched(Some(earlier)))
}

impl Drop for Switched {
    fn drop(&mut self) {
        match self.0.map(switch) {
            Some(Ok(restored)) => std::mem::forget(restored),
            Some(Err(error)) => eprintln!("warning: cannot restore the user: {error}"),
            None => {}
        }
    }
}
