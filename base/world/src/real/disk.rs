//! The real file system.

use std::{
    fs,
    io::{self, IoSliceMut},
    num::NonZeroU64,
    os::{
        fd::AsRawFd,
        unix::fs::{
            DirBuilderExt as _, FileExt, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
        },
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::{Advice, FallocateFlags, FlockOperation, fadvise, fallocate, flock, statvfs};
use rustix::io::{ReadWriteFlags, preadv2, retry_on_intr};

use super::{
    descriptors, direct, owner, private, sharing::Membership, temporary, used_files, user,
};
use crate::disk::{
    Disk, File, FileKind, Metadata, OpenMode, Sharers, Space, read_whole, replace_by_rename,
    write_cached,
};

#[derive(Clone, Copy, Default)]
pub(crate) struct RealDisk {
    /// New files and directories give no access to group and others.
    pub(crate) private: bool,
    /// See [`Disk::keeping_owners`].
    pub(crate) keeps_owners: bool,
}

impl RealDisk {
    fn mode(self, default_mode: u32) -> u32 {
        if self.private { default_mode & 0o700 } else { default_mode }
    }

    fn pass_on(self, file: &fs::File, path: &Path) -> io::Result<()> {
        if self.keeps_owners { owner::inherit(file, path) } else { Ok(()) }
    }

    /// Runs `create`, and passes on the directories that it has made for `path`, from the top down.
    fn create_dirs(self, path: &Path, create: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let is_missing = |it: &&Path| self.keeps_owners && it.file_name().is_some() && !it.exists();
        let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
        create()?;
        missing.into_iter().rev().try_for_each(|it| self.pass_on(&fs::File::open(it)?, it))
    }
}

struct RealFile(fs::File, direct::Direct);

impl RealFile {
    fn new(file: fs::File) -> Self {
        Self(file, direct::Direct::default())
    }
}

#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).mode(self.mode(0o666));
        match mode {
            OpenMode::Read => {}
            OpenMode::Write => {
                options.write(true);
            }
            OpenMode::Create => {
                options.write(true).create(true);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        let file = options.open(path)?;
        if matches!(mode, OpenMode::Create | OpenMode::CreateNew) {
            self.pass_on(&file, path)?;
        }
        used_files::add(path);
        Ok(Arc::new(RealFile::new(file)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.create_dirs(path, || {
            fs::DirBuilder::new().recursive(true).mode(self.mode(0o777)).create(path)
        })
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths = fs::read_dir(path)?
            .map(|entry| entry.map(|entry| entry.path()))
            .collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        Ok(paths)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        used_files::remove(path);
        fs::remove_file(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        used_files::remove(from);
        fs::rename(from, to).inspect(|()| used_files::add(to))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn stat(&self, path: &Path) -> io::Result<Metadata> {
        let found = fs::metadata(path)?;
        let what = match found.file_type() {
            kind if kind.is_file() => FileKind::File,
            kind if kind.is_dir() => FileKind::Directory,
            _ => FileKind::Other,
        };
        Ok(Metadata { what, size: found.len() })
    }

    fn link(&self, target: &Path, link: &Path) -> io::Result<()> {
        std::os::unix::fs::symlink(target, link)
    }

    fn make_executable(&self, path: &Path) -> io::Result<()> {
        self.set_permissions(path, self.mode(0o755))
    }

    fn permissions(&self, path: &Path) -> io::Result<u32> {
        Ok(fs::metadata(path)?.mode() & 0o7777)
    }

    fn set_permissions(&self, path: &Path, mode: u32) -> io::Result<()> {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    }

    fn change_owner(&self, path: &Path, owner: crate::UserIds) -> io::Result<()> {
        user::change_owner(path, owner)
    }

    fn open_owned(&self, path: &Path, uid: u32) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile::new(user::open_owned(path, uid)?)))
    }

    fn is_link(&self, path: &Path) -> bool {
        path.is_symlink()
    }

    fn remove_all(&self, path: &Path) -> io::Result<()> {
        if fs::symlink_metadata(path)?.is_dir() {
            fs::remove_dir_all(path)
        } else {
            self.remove(path)
        }
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let stat = statvfs(path)?;
        Ok(Space { total: stat.f_blocks * stat.f_frsize, free: stat.f_bavail * stat.f_frsize })
    }

    fn share(&self, path: &Path, group: u32, member: u32) -> io::Result<Box<dyn Sharers>> {
        Ok(Box::new(Membership::join(path, group, member)?))
    }

    fn descriptor_limit(&self) -> usize {
        descriptors::limit()
    }

    fn private(&self) -> Option<Arc<dyn Disk>> {
        Some(Arc::new(Self { private: true, ..*self }))
    }

    fn keeping_owners(&self) -> Option<Arc<dyn Disk>> {
        Some(Arc::new(Self { keeps_owners: true, ..*self }))
    }

    fn create_private_dir(&self, path: &Path, entries: &[&str]) -> io::Result<()> {
        self.create_dirs(path, || private::create_dir(path, entries))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        read_whole(self, path)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let (file, temp_path) = temporary::open(path, self.mode(0o666))?;
        self.pass_on(&file, &temp_path)?;
        replace_by_rename(self, (&RealFile::new(file), &temp_path), path, bytes)
    }
}

#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl File for RealFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let wanted = buffer.len();
        let mut into = [IoSliceMut::new(buffer)];
        match preadv2(&self.0, &mut into, offset, ReadWriteFlags::NOWAIT) {
            Ok(read) if read == wanted => Ok(()),
            // A short or failed read: the caller's blocking read will report any error.
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn is_uncached(&self, offset: u64, length: u64) -> bool {
        direct::cached_pages(&self.0, offset, length) == Some(0)
    }

    fn read_direct_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if direct::read(&self.0, &self.1, buffer, offset) {
            return Ok(());
        }
        self.read_exact_at(buffer, offset)
    }

    fn uncache(&self, offset: u64, length: u64) {
        // The call is only a hint, so errors are ignored.
        let _ = fadvise(&self.0, offset, NonZeroU64::new(length), Advice::DontNeed);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn write_direct_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        if direct::write(&self.0, &self.1, parts, offset)? {
            return Ok(());
        }
        write_cached(self, parts, offset)
    }

    #[expect(unsafe_code, reason = "rustix does not have this call")]
    fn begin_sync(&self, offset: u64, length: u64) {
        let (offset, length) = (offset.cast_signed(), length.cast_signed());
        // SAFETY: the call takes only integers, and the descriptor is open while `self` lives. A
        // waiting flag would consume a device error that the next sync must report; this flag does
        // not.
        unsafe {
            libc::sync_file_range(self.0.as_raw_fd(), offset, length, libc::SYNC_FILE_RANGE_WRITE)
        };
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.blocks() * 512)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        Ok(retry_on_intr(|| fallocate(&self.0, FallocateFlags::empty(), offset, length))?)
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(retry_on_intr(|| fallocate(&self.0, flags, offset, length))?)
    }

    fn lock(&self) -> io::Result<()> {
        Ok(flock(&self.0, FlockOperation::NonBlockingLockExclusive)?)
    }
}
