//! What an engine says of its space, on a disk that has little.

use std::{io, path::PathBuf};

use world::{Disk, File, OpenMode};

use super::*;

const FREE: u64 = 1 << 30;

/// A disk that always has so much left.
struct Small(Arc<dyn Disk>);

impl Disk for Small {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.0.open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.list(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.0.exists(path)
    }

    fn space(&self, _: &Path) -> io::Result<world::disk::Space> {
        Ok(world::disk::Space { total: 2 * FREE, free: FREE })
    }
}

/// A commit found no slot on a disk that was nearly full, and every server with that data stopped.
#[test]
fn what_the_next_commit_takes_is_not_free() {
    on_runtime(|world, dir| {
        let world = World { disk: Arc::new(Small(Arc::clone(&world.disk))), ..world.clone() };
        let index =
            |path: &Path| Ok(Arc::new(rocks::Rocks::open(&world.disk, path)?) as Arc<dyn Index>);
        let config = settings(dir);
        // Without idle work nothing is committed meanwhile.
        let engine = Engine::with_index(&world, config, index, CommitterMode::Stepped).unwrap();
        let left = || {
            let usage = engine.usage();
            usage.space.free - usage.dirty
        };
        assert_eq!(left(), FREE);
        for block in 0..100 {
            write(&engine, block * BLOCK, &[1; 5 * PAGE as usize], block + 1);
        }
        assert_eq!(left(), FREE - 100 * BLOCK, "each takes a slot");
        write(&engine, 5000 * BLOCK, &[1; 4 * PAGE as usize], 2000);
        assert_eq!(left(), FREE - 101 * BLOCK, "a small one too, when it comes to it");
        commit(&engine);
        write(&engine, 0, &[2; PAGE as usize], 2001);
        let grown = rows::UNIT_SLOTS - 101;
        assert_eq!(left(), FREE + grown * BLOCK - PAGE, "this one has a slot");
    });
}
