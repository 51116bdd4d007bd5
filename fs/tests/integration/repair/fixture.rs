//! A populated volume, ways to damage it, and the comparison of its files after a repair.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{Durability, Fence, Offset, PAGE, VirtualDisk};
use bytes::Bytes;
use fs::{
    Error, InodeNo, Kind, Node, XattrMode,
    check::{Finding, Report},
    layout::{
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::{Extent, INODE_BYTES},
        hash::{HashKey, NameHash},
        inode::{Body, FileType, InodeBlock},
    },
    mkfs,
    repair::{Action, Exclusion, Plan, TolerantRecovery, verify},
};
use lockservice::{Clerk, Locks as _, clerk::NoopHolder};

use super::disk::{LossyDisk, Unreadable};
use crate::common::{ME, Mount, ROOT, Volume};

pub(super) const NEW_ROOT: mkfs::Root = mkfs::Root { uid: 0, gid: 0, mode: 0o755 };
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// What a user can see of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct File {
    pub ino: InodeNo,
    pub kind: Kind,
    pub mode: u32,
    /// The data or the symlink's target, as runs of equal bytes.
    pub content: Vec<(u8, usize)>,
    pub xattrs: Vec<(Vec<u8>, usize)>,
}

/// All files, by path.
pub(super) type Files = BTreeMap<String, File>;

pub(super) struct Fixture {
    pub volume: Volume,
    pub disk: Arc<dyn VirtualDisk>,
    pub unreadable: Unreadable,
    pub key: HashKey,
    /// The files before the damage.
    pub before: Files,
}

/// Every regular file consists of a byte of its own, so foreign data is recognizable.
async fn populate(mount: &Mount) {
    let dir = mount.dir(ROOT, "dir").await;
    let sub = mount.dir(dir, "sub").await;
    mount.file(sub, "deep", &[1; 100]).await;
    let linked = mount.file(ROOT, "linked", &[2; 9000]).await;
    mount.fs.link(linked, dir, b"hard").await.unwrap();
    mount.file(ROOT, "a", &[3; 20_000]).await;
    mount.file(dir, "b", &[4; 20_000]).await;
    for (name, target) in [("short", 10), ("long", 1000)] {
        let node = Node::symlink(vec![b't'; target].into());
        mount.fs.make(ROOT, name.as_bytes(), node, ME).await.unwrap();
    }
    let tagged = mount.file(ROOT, "tagged", &[5; 10]).await;
    for (name, length) in [("user.small", 10), ("user.large", 10_000)] {
        let value = vec![5; length];
        mount.fs.setxattr(tagged, name.as_bytes(), &value, XattrMode::Set, ME).await.unwrap();
    }
    let sparse = mount.file(ROOT, "sparse", &[6; 4096]).await;
    mount.fs.fsync(sparse).await.unwrap();
    mount.fs.write(sparse, 40_960, vec![6; 4096].into()).await.unwrap();
    let big = mount.dir(ROOT, "big").await;
    for number in 0..40 {
        mount.file(big, &format!("{number:0200}"), &[100 + number; 50]).await;
    }
}

pub(super) async fn read_files(mount: &Mount) -> Files {
    let (mut files, mut todo) = (Files::new(), vec![(String::new(), ROOT)]);
    while let Some((path, ino)) = todo.pop() {
        let attributes = mount.fs.getattr(ino).await.unwrap().attributes;
        let bytes = match attributes.kind {
            Kind::File => fs::path::read_range(&mount.fs, ino, 0, 1 << 20).await.unwrap(),
            Kind::Symlink => mount.fs.readlink(ino).await.unwrap().to_vec(),
            _ => Vec::new(),
        };
        if attributes.kind == Kind::Directory {
            for entry in mount.fs.readdir(ino, 0, 1000, false).await.unwrap() {
                if !matches!(&entry.name[..], b"." | b"..") {
                    let name = String::from_utf8_lossy(&entry.name);
                    todo.push((format!("{path}/{name}"), entry.ino));
                }
            }
        }
        let mut xattrs = Vec::new();
        for name in mount.fs.listxattr(ino).await.unwrap() {
            let length = mount.fs.getxattr(ino, &name).await.unwrap().len();
            xattrs.push((name, length));
        }
        let content = bytes.chunk_by(u8::eq).map(|run| (run[0], run.len())).collect();
        let (kind, mode) = (attributes.kind, attributes.mode);
        files.insert(path, File { ino, kind, mode, content, xattrs });
    }
    files
}

impl Fixture {
    pub(super) async fn new() -> Self {
        let volume = Volume::new().await;
        let mount = volume.mount().await;
        populate(&mount).await;
        let before = read_files(&mount).await;
        mount.fs.close().await.unwrap();
        let disk: Arc<dyn VirtualDisk> = volume.disk.open(Fence(u64::MAX));
        let key = mkfs::superblock(&disk).await.unwrap().hash_key;
        Self { volume, disk, unreadable: Unreadable::default(), key, before }
    }

    pub(super) fn ino(&self, path: &str) -> InodeNo {
        self.before[path].ino
    }

    /// The path that the repair gives to the file that was at `path`.
    pub(super) fn found(&self, path: &str) -> String {
        format!("/lost+found/#{}", self.ino(path))
    }

    pub(super) async fn put(&self, at: Offset, bytes: &[u8]) {
        self.disk.write(at, vec![Bytes::copy_from_slice(bytes)], Durability::Now).await.unwrap();
    }

    pub(super) async fn make_unreadable(&self, at: Offset) {
        let page = at.0 / PAGE * PAGE;
        self.put(Offset(page), &[0xee; PAGE as usize]).await;
        self.unreadable.lock().insert(page);
    }

    pub(super) async fn inode(&self, path: &str) -> InodeBlock {
        let block = self.disk.read(self.ino(path).address(), INODE_BYTES).await.unwrap();
        InodeBlock::decode(&block).unwrap().unwrap()
    }

    pub(super) async fn extent(&self, path: &str) -> Extent {
        self.inode(path).await.extent(0).unwrap()
    }

    pub(super) async fn edit_inode(&self, path: &str, edit: impl FnOnce(&mut InodeBlock)) {
        let mut inode = self.inode(path).await;
        edit(&mut inode);
        self.put(self.ino(path).address(), &inode.encode()).await;
    }

    pub(super) async fn set_extent(&self, path: &str, index: usize, extent: Option<Extent>) {
        let edit = |inode: &mut InodeBlock| match &mut inode.body {
            Body::Runs(extents) => extents[index] = extent,
            Body::Target(_) => panic!("{path} has no extents"),
        };
        self.edit_inode(path, edit).await;
    }

    pub(super) async fn edit_bitmap(&self, at: Offset, edit: impl FnOnce(&mut Bitmap)) {
        let mut bitmap = Bitmap::decode(&self.disk.read(at, PAGE).await.unwrap()).unwrap();
        edit(&mut bitmap);
        self.put(at, bitmap.bytes()).await;
    }

    pub(super) async fn set_bit(&self, at: Offset, bit: u32, value: bool) {
        self.edit_bitmap(at, |bitmap| assert!(bitmap.put(bit, value))).await;
    }

    /// Edits the only page of a small directory.
    pub(super) async fn edit_page(&self, directory: &str, edit: impl FnOnce(&mut DirPage)) {
        let at = self.extent(directory).await.address();
        let mut page = DirPage::decode(&self.disk.read(at, PAGE).await.unwrap()).unwrap();
        edit(&mut page);
        self.put(at, page.bytes()).await;
    }

    pub(super) fn hash(&self, name: &str) -> NameHash {
        NameHash::of(name.as_bytes(), self.key)
    }

    pub(super) async fn add_entry(&self, path: &str, ino: InodeNo, kind: FileType) {
        let (directory, name) = path.rsplit_once('/').unwrap();
        let add = |page: &mut DirPage| page.insert(self.hash(name), name.as_bytes(), ino, kind);
        self.edit_page(directory, |page| assert!(add(page).is_ok())).await;
    }

    pub(super) async fn remove_entry(&self, path: &str) {
        let (directory, name) = path.rsplit_once('/').unwrap();
        let remove = |page: &mut DirPage| assert!(page.remove(self.hash(name), name.as_bytes()));
        self.edit_page(directory, remove).await;
    }

    /// Opens the session and the disk of a repair.
    pub(super) async fn session(&self) -> (Arc<Clerk>, Arc<dyn VirtualDisk>) {
        let clerk = self.volume.locks.open("repair").await.unwrap();
        let disk = self.volume.disk.open(Fence(clerk.session().0));
        let disk: Arc<dyn VirtualDisk> =
            Arc::new(LossyDisk { disk, unreadable: Arc::clone(&self.unreadable) });
        let recovery = TolerantRecovery::new(self.volume.world.clone(), Arc::clone(&disk));
        clerk.attach(Arc::new(NoopHolder), Some(recovery));
        (clerk, disk)
    }

    /// Runs a repair whose connection breaks after `requests` changes, if given.
    pub(super) async fn try_repair(
        &self,
        requests: Option<u64>,
    ) -> Result<(Report, Vec<Action>), Error> {
        let (world, (clerk, disk)) = (&self.volume.world, self.session().await);
        let exclusion = Exclusion::acquire(world, &*clerk, TIMEOUT).await.unwrap();
        let plan = Plan::new(world, &disk, &exclusion, NEW_ROOT).await.unwrap();
        requests.inspect(|requests| self.volume.disk.break_after(*requests));
        let result = plan.apply().await.map(|()| (plan.found().clone(), plan.actions().to_vec()));
        drop(exclusion);
        match result {
            Ok(_) => clerk.close().await.unwrap(),
            Err(_) => self.volume.locks.kill(clerk.session()).await.unwrap(),
        }
        result
    }

    /// Repairs the volume durably. Returns the findings before the repair, and the files after it.
    pub(super) async fn repair(&self) -> (Vec<Finding>, Files) {
        let (found, actions) = self.try_repair(None).await.unwrap();
        self.volume.disk.crash_to_flushed();
        let disk = LossyDisk { disk: self.disk.clone(), unreadable: self.unreadable.clone() };
        let after = verify(&(Arc::new(disk) as _)).await.unwrap();
        assert_eq!(after.findings, [], "{found:#?} {actions:#?}");
        assert_eq!(self.try_repair(None).await.unwrap().1, [], "a second repair has work");
        let mount = self.volume.mount().await;
        let files = read_files(&mount).await;
        mount.fs.close().await.unwrap();
        (found.findings, files)
    }

    /// The files before the damage, without `lost` and with the trees at `found` in `lost+found`.
    /// Takes the attributes of `lost+found` itself from `after`.
    pub(super) fn expected(&self, after: &Files, lost: &[&str], found: &[&str]) -> Files {
        let mut files = self.before.clone();
        files.retain(|path, _| !lost.contains(&path.as_str()));
        for top in found {
            let is_below = |path: &str| path == *top || path.starts_with(&format!("{top}/"));
            let moved: Files = files.extract_if(.., |path, _| is_below(path)).collect();
            let new_path = |path: String| path.replacen(top, &self.found(top), 1);
            files.extend(moved.into_iter().map(|(path, file)| (new_path(path), file)));
            assert_eq!(after["/lost+found"].mode, 0o700);
            files.insert("/lost+found".into(), after["/lost+found"].clone());
        }
        files
    }

    /// Asserts that no file holds another file's bytes, and that all free data extents of the small
    /// classes read as zeros.
    pub(super) async fn assert_no_foreign_data(&self, after: &Files) {
        for (path, file) in after.iter().filter(|(_, file)| file.kind == Kind::File) {
            let own = self.before.values().find(|old| old.ino == file.ino);
            let own = own.and_then(|old| old.content.first()).map(|run| run.0);
            let is_own = |run: &(u8, usize)| run.0 == 0 || Some(run.0) == own;
            assert!(file.content.iter().all(is_own), "{path}: {file:?}");
        }
        let (kind, segment) = (fs::layout::geometry::ExtentKind::Data, ROOT.segment());
        for class in 0..5 {
            let page = self.disk.read(segment.extent_bitmap(kind, class), PAGE).await.unwrap();
            for (from, to) in Bitmap::decode(&page).unwrap().gaps(64) {
                let free = Extent::new(kind, class, segment, from).unwrap();
                let length = u64::from(to - from) * free.bytes();
                let bytes = self.disk.read(free.address(), length).await.unwrap();
                assert!(bytes == vec![0; bytes.len()], "data in or after the free {free:?}");
            }
        }
    }
}
