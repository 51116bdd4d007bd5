//! Hands a decoded request to the runner.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, sync::Arc};

use fuser::{FileHandle, INodeNo, ReplyEmpty, ReplyEntry, Request};

use super::Adapter;
use crate::{
    Errno, FileLock, FileSystem, Ino, Interrupted, Kind, NewNode, OpenFlags, Operation, Process,
    Result,
    convert::{caller, flags_in, lock_kind_out},
    current_call::Call,
    lock_waits::LockWait,
    response::{Destroyed, Response},
};

/// The system call that asked for an advisory lock.
#[derive(Clone, Copy)]
pub(super) enum LockApi {
    Fcntl,
    Flock,
}

pub(super) fn process(request: &Request) -> Process {
    Process::of_request(caller(request), request.pid())
}

pub(super) fn call(operation: Operation, ino: u64, request: &Request) -> Call {
    let (id, process) = (request.request_id().0, process(request));
    Call {
        id,
        process,
        operation,
        ino: Ino(ino),
        opens_synchronous: false,
        truncates_descriptor: false,
    }
}

impl<F: FileSystem> Adapter<F> {
    /// Runs `work`, which serves a request about the inode number `ino`.
    pub(super) fn run<T: Response, W: Future<Output = Result<T>> + Send + 'static>(
        &self,
        operation: Operation,
        ino: u64,
        request: &Request,
        reply: T::Reply,
        work: impl FnOnce(Arc<F>) -> W,
    ) {
        self.runner.run(&self.fs, call(operation, ino, request), reply, work(self.fs.clone()));
    }

    /// As [`Self::run`], for a request that opens a file with `flags`.
    pub(super) fn run_open<T: Response, W: Future<Output = Result<T>> + Send + 'static>(
        &self,
        operation: Operation,
        ino: u64,
        request: &Request,
        flags: i32,
        reply: T::Reply,
        work: impl FnOnce(Arc<F>, OpenFlags) -> W,
    ) {
        // `O_SYNC` includes this bit.
        let opens_synchronous = flags & libc::O_DSYNC != 0;
        let call = Call { opens_synchronous, ..call(operation, ino, request) };
        self.runner.run(&self.fs, call, reply, work(self.fs.clone(), flags_in(flags)));
    }

    pub(super) fn make(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new: NewNode,
        reply: ReplyEntry,
    ) {
        let (parent, name) = (Ino(self.root.resolve(parent).0), name.as_bytes().to_vec());
        let operation =
            if new.kind == Kind::Directory { Operation::Mkdir } else { Operation::Mknod };
        self.run(operation, parent.0, request, reply, |fs| async move {
            fs.make(parent, &name, new).await
        });
    }

    pub(super) fn lock(
        &self,
        request: &Request,
        api: LockApi,
        (ino, handle): (INodeNo, FileHandle),
        lock: FileLock,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let file = Ino(self.root.resolve(ino).0);
        let attempt = move |fs: Arc<F>, wait: Option<Interrupted>| async move {
            match api {
                LockApi::Fcntl => fs.setlk(file, handle.0, lock, wait).await,
                LockApi::Flock => fs.flock(file, handle.0, lock, wait).await,
            }
        };
        if !sleep {
            return self.run(Operation::Lock, file.0, request, reply, |fs| attempt(fs, None));
        }
        let wait = LockWait {
            id: request.request_id().0,
            node: ino.0,
            uid: request.uid().unwrap_or(u32::MAX),
            gid: request.gid().unwrap_or(u32::MAX),
            thread: request.pid(),
            handle: handle.0,
            owner: lock.owner,
            first: lock.first,
            last: lock.last,
            kind: lock_kind_out(lock.kind),
            process: lock.process,
            is_flock: matches!(api, LockApi::Flock),
        };
        let (waits, interrupts) = (self.lock_waits.clone(), self.runner.interrupts().clone());
        let caller = interrupts.register(wait.id, process(request));
        self.run(Operation::LockWait, file.0, request, reply, |fs| async move {
            loop {
                let pause = waits.admit(wait).await;
                let interrupted = interrupts.register(wait.id, caller.process());
                let result = attempt(fs.clone(), Some(interrupted.or_paused(pause.clone()))).await;
                let was_suspended = pause.has_changed().unwrap_or(false) && !caller.has_signal();
                if result != Err(Errno::INTR) || !was_suspended {
                    return result;
                }
            }
        });
    }

    /// Blocks until [`FileSystem::destroy`] has finished or timed out.
    pub(super) fn destroy_and_wait(&self) {
        let (reply, result) = std::sync::mpsc::sync_channel(1);
        // The kernel never uses request id 0.
        let call = Call {
            id: 0,
            process: Process::UNKNOWN,
            operation: Operation::Unmount,
            ino: Ino::ROOT,
            opens_synchronous: false,
            truncates_descriptor: false,
        };
        let fs = self.fs.clone();
        let destroy = async move { fs.destroy().await.map(|()| Destroyed) };
        self.runner.start(&self.fs, call, reply, destroy);
        if let Err(error) = result.recv().unwrap_or(Err(Errno::IO)) {
            tracing::error!(%error, "write-back at unmount failed; unsynced changes may be lost");
        }
    }
}
