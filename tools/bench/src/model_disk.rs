//! A model of a hard disk: one FUSE file, for use below a loop device with direct I/O.
//!
//! It serves one request at a time, in the order of an elevator, and takes as long as the disk would.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, SystemTime},
};

use anyhow::Result;
use clap::Args;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEmpty, ReplyWrite, Request, WriteFlags,
};
use parking_lot::Mutex;
use serde::Serialize;

const SEEK_MICROSECONDS: u64 = 8000;
const FLUSH_MICROSECONDS: u64 = 4000;
const BYTES_PER_MICROSECOND: u64 = 200;
/// The head passes over a shorter gap without a seek.
const MAX_GAP_BYTES: u64 = 256 << 10;
const QUEUE_DEPTH: u16 = 32;

/// Options of the model.
#[derive(Args)]
pub(crate) struct Options {
    /// The file that stores the disk's content.
    image: PathBuf,
    /// An existing file, on which the disk is mounted.
    mountpoint: PathBuf,
}

#[derive(Default, Serialize)]
struct Counts {
    seeks: u64,
    flushes: u64,
    busy_microseconds: u64,
}

enum Operation {
    Read(u64, u32, ReplyData),
    Write(u64, Vec<u8>, ReplyWrite),
    Flush(ReplyEmpty),
}

impl Operation {
    /// The offset and the length.
    const fn range(&self) -> Option<(u64, u64)> {
        match self {
            Self::Read(offset, length, _) => Some((*offset, *length as u64)),
            Self::Write(offset, bytes, _) => Some((*offset, bytes.len() as u64)),
            Self::Flush(_) => None,
        }
    }

    fn complete(self, image: &File) {
        match self {
            Self::Read(offset, length, reply) => {
                let mut bytes = vec![0; length as usize];
                match image.read_at(&mut bytes, offset) {
                    Ok(read) => reply.data(&bytes[..read]),
                    Err(_) => reply.error(Errno::EIO),
                }
            }
            Self::Write(offset, bytes, reply) => match image.write_all_at(&bytes, offset) {
                Ok(()) => reply.written(bytes.len() as u32),
                Err(_) => reply.error(Errno::EIO),
            },
            Self::Flush(reply) => reply.ok(),
        }
    }
}

/// Serves the disk until it is unmounted. Answers each line of standard input with the counts so far.
pub(crate) fn run(options: &Options) -> Result<()> {
    let image = File::options().read(true).write(true).open(&options.image)?;
    let (size, (queue, requests)) = (image.metadata()?.len(), mpsc::channel());
    let counts = Arc::<Mutex<Counts>>::default();
    let shown = Arc::clone(&counts);
    thread::spawn(move || serve(&image, &requests, &counts));
    thread::spawn(move || {
        io::stdin().lines().for_each(|_| println!("{}", serde_json::json!(*shown.lock())));
    });
    Ok(fuser::mount(Disk { size, queue }, &options.mountpoint, &fuser::Config::default())?)
}

fn serve(image: &File, requests: &mpsc::Receiver<Operation>, counts: &Mutex<Counts>) {
    let (mut waiting, mut head, mut is_dirty) = (Vec::<Operation>::new(), 0_u64, false);
    loop {
        waiting.extend(requests.try_iter());
        let distance = |at: &usize| waiting[*at].range().map(|it| it.0.wrapping_sub(head));
        let next = (0..waiting.len()).min_by_key(distance).map(|at| waiting.remove(at));
        let Some(operation) = next.or_else(|| requests.recv().ok()) else { return };
        let mut counts = counts.lock();
        let time = if let Some((offset, length)) = operation.range() {
            let gap = offset.checked_sub(head).filter(|it| *it <= MAX_GAP_BYTES);
            counts.seeks += u64::from(gap.is_none());
            (head, is_dirty) =
                (offset + length, is_dirty || matches!(operation, Operation::Write(..)));
            gap.map_or(SEEK_MICROSECONDS, |it| it / BYTES_PER_MICROSECOND)
                + length / BYTES_PER_MICROSECOND
        } else {
            let flushes = u64::from(std::mem::take(&mut is_dirty));
            counts.flushes += flushes;
            flushes * FLUSH_MICROSECONDS
        };
        counts.busy_microseconds += time;
        drop(counts);
        thread::sleep(Duration::from_micros(time));
        operation.complete(image);
    }
}

struct Disk {
    size: u64,
    queue: mpsc::Sender<Operation>,
}

impl fuser::Filesystem for Disk {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let refused = || io::Error::other("the kernel cannot queue direct I/O");
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|_| refused())?;
        config.set_max_background(QUEUE_DEPTH).map(drop).map_err(|_| refused())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let time = SystemTime::UNIX_EPOCH;
        let attributes = FileAttr {
            ino,
            size: self.size,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // A reply that is dropped reports an error.
        drop(self.queue.send(Operation::Read(offset, size, reply)));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        drop(self.queue.send(Operation::Write(offset, data.to_vec(), reply)));
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        drop(self.queue.send(Operation::Flush(reply)));
    }
}
