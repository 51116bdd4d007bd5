//! Keeps a daemon running while its log does not accept lines, as on a disk that hangs.

use std::{
    io::{self, Write},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
        mpsc::{self, SyncSender},
    },
    time::Duration,
};

use tracing_subscriber::fmt::{MakeWriter as _, writer::BoxMakeWriter};

/// How long a caller waits for its line. Waiting means that an exit or a crash loses no line.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// The lines that are kept during a stall. Later ones are dropped.
const MAX_QUEUED_LINES: usize = 4096;

/// A line, and the channel on which its caller waits.
type Line = (Vec<u8>, SyncSender<()>);

/// A writer whose lines are written by a thread of its own.
pub(super) struct Detached {
    shared: Arc<Shared>,
    /// `None` if the thread could not be started.
    queue: OnceLock<Option<SyncSender<Line>>>,
}

struct Shared {
    destination: BoxMakeWriter,
    /// A caller has timed out, and no line was written since.
    is_stalled: AtomicBool,
}

impl Detached {
    pub(super) fn new(destination: BoxMakeWriter) -> Self {
        let shared = Arc::new(Shared { destination, is_stalled: AtomicBool::new(false) });
        Self { shared, queue: OnceLock::new() }
    }

    fn start(&self) -> Option<SyncSender<Line>> {
        let (queue, lines) = mpsc::sync_channel::<Line>(MAX_QUEUED_LINES);
        let shared = self.shared.clone();
        let write_lines = move || {
            for (line, written) in lines {
                // There is nowhere to report an error.
                let _ = shared.destination.make_writer().write_all(&line);
                shared.is_stalled.store(false, SeqCst);
                let _ = written.send(());
            }
        };
        std::thread::Builder::new().name("log".to_owned()).spawn(write_lines).ok().map(|_| queue)
    }
}

impl Write for &Detached {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Shared { destination, is_stalled } = &*self.shared;
        let Some(queue) = self.queue.get_or_init(|| self.start()) else {
            return destination.make_writer().write(line);
        };
        let (written, wait) = mpsc::sync_channel(1);
        if queue.try_send((line.to_vec(), written)).is_ok()
            && !is_stalled.load(SeqCst)
            && wait.recv_timeout(WRITE_TIMEOUT).is_err()
        {
            is_stalled.store(true, SeqCst);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn stalled_log_blocks_nobody_and_keeps_its_lines() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let log = Detached::new(BoxMakeWriter::new(Arc::new(pipe)));
        let lines: Vec<String> = (0..2000).map(|number| format!("{number:1000}\n")).collect();
        lines.iter().for_each(|line| (&log).write_all(line.as_bytes()).unwrap());
        drop(log);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert!(text == lines.concat());
    }
}
