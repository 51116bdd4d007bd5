//! The directory of a coordinator or a worker.

use std::{path::Path, sync::Arc};

use client::{
    coordinators::members_file,
    failure::{Kind, OrFail as _, Outcome},
};
use world::{File, OpenMode, World};

/// Locks a role's directory. Holding the lock proves that the previous process is dead.
pub fn lock_dir(world: &World, dir: &Path) -> Outcome<Arc<dyn File>> {
    let shown = dir.display();
    // Coordinators use `raft`, and workers use `maps`.
    let created = world.disk.create_private_dir(dir, &["lock", "maps", "raft", members_file::NAME]);
    created.or_fail(Kind::Failed, || format!("cannot create {shown}"))?;
    let file = world
        .with_private_files()
        .disk
        .open(&dir.join("lock"), OpenMode::Create)
        .or_fail(Kind::Failed, || format!("cannot open {shown}/lock"))?;
    file.lock().or_fail(Kind::Failed, || {
        format!("{shown} is in use by another process: stop that one first")
    })?;
    Ok(file)
}
