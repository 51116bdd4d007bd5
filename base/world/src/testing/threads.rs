//! Asks the kernel whether the threads of a scenario have anything to do.
//!
//! A thread is idle while it sleeps on a futex, as in a channel or a condition variable. One that
//! waits for the processor or a disk, or that is stopped, is busy.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;

use crate::procfs::Task;

/// The threads of one scenario.
#[derive(Default)]
pub(super) struct Threads {
    members: Mutex<Members>,
    last_sample: Mutex<Sample>,
}

#[derive(Clone, Default)]
struct Members {
    /// The number of threads that do not run yet.
    starting: usize,
    running: BTreeSet<Task>,
}

/// Idle threads, and how often each has gone to sleep.
type Sample = Vec<(Task, u64)>;

/// Removes a thread when it ends, also by a panic.
struct Membership(Arc<Threads>, Task);

impl Drop for Membership {
    fn drop(&mut self) {
        self.0.members.lock().running.remove(&self.1);
    }
}

impl Threads {
    /// Wraps the work of a new thread, which is busy from now on.
    pub(super) fn track(
        self: &Arc<Self>,
        work: Box<dyn FnOnce() + Send>,
    ) -> Box<dyn FnOnce() + Send> {
        self.members.lock().starting += 1;
        let threads = Arc::clone(self);
        Box::new(move || {
            let me = Task::current_thread().expect("procfs is mounted");
            {
                let mut members = threads.members.lock();
                members.starting -= 1;
                members.running.insert(me.clone());
            }
            let _membership = Membership(threads, me);
            work();
        })
    }

    /// Whether all threads are idle at the same moment.
    pub(super) fn are_idle(&self) -> bool {
        // A thread can wake another one that was sampled before it, so two samples must agree.
        let mut last = self.last_sample.lock();
        while let Some(sample) = self.sample() {
            if sample == *last {
                return true;
            }
            *last = sample;
        }
        false
    }

    /// `None` if a thread is busy.
    fn sample(&self) -> Option<Sample> {
        let members = self.members.lock().clone();
        if members.starting > 0 {
            return None;
        }
        members.running.into_iter().map(sample_thread).collect()
    }
}

fn sample_thread(thread: Task) -> Option<(Task, u64)> {
    // Some sandboxes lack this file. The state alone decides there.
    if thread
        .text("syscall")
        .is_some_and(|call| !call.starts_with(&format!("{} ", libc::SYS_futex)))
    {
        return None;
    }
    let status = thread.status()?;
    let sleeps = status.numbers("voluntary_ctxt_switches").next();
    status.field("State").starts_with('S').then_some((thread, sleeps.unwrap_or(0)))
}
