//! `plumeria-sim file-histories`: checks files on real mounts for linearizability.
#![expect(clippy::disallowed_methods, reason = "the mounts are real")]

mod full;
mod log;

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use clap::Args;
use sim::linearizability::{Model, Operation, Outcome, Verdict, check};

const CLIENTS_PER_MOUNT: usize = 2;
/// The pause after each operation, which keeps a history short enough to check.
const PAUSE: Duration = Duration::from_millis(15);
/// The pause after a failed operation. Each may add a write of unknown outcome, which slows the check.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(300);
const SEARCH_BUDGET: u64 = 5_000_000;

/// Arguments of the `file-histories` command.
#[derive(Args)]
pub(crate) struct FileHistories {
    /// Mount points of one volume.
    #[arg(required = true, num_args = 2..)]
    mounts: Vec<PathBuf>,
    /// A further mount that may fail and be mounted again. Its one client syncs every write. The mount
    /// must use no loans, which would show writes before they are synced.
    #[arg(long, value_name = "MOUNT")]
    unreliable: Option<PathBuf>,
    /// Write until a quota or the disks are full instead, and check what the refused writes leave.
    #[arg(long, conflicts_with_all = ["unreliable", "seconds"])]
    full: bool,
    /// Number of concurrent histories, each in its own directory.
    #[arg(long, default_value_t = 4)]
    histories: u64,
    /// Duration of each history, in seconds.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// The first seed. Each seed can be used once on a volume.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The files of a history, by the way in which they are changed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum File {
    Overwritten,
    Appended,
    Renamed,
}

const FILES: [File; 3] = [File::Overwritten, File::Appended, File::Renamed];

/// A read, or a write of a unique value.
#[derive(Clone, Copy, Debug)]
struct Access {
    file: File,
    value: Option<u64>,
}

const fn mix(digest: u64, value: u64) -> u64 {
    (digest.rotate_left(23) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// A sequence of pseudo-random numbers.
struct Random(u64);

impl Random {
    const fn below(&mut self, limit: u64) -> u64 {
        self.0 = mix(self.0, 1);
        (self.0 >> 32) % limit
    }
}

/// A file is a sequence of values, and its state is a digest of that sequence.
struct Files;

impl Model for Files {
    type Key = File;
    type State = u64;
    type Input = Access;
    type Output = u64;

    fn key(&self, access: &Access) -> File {
        access.file
    }

    fn initial(&self, _: &File) -> u64 {
        0
    }

    fn step(&self, state: &u64, access: &Access, output: Option<&u64>) -> Option<u64> {
        match access.value {
            Some(value) => Some(mix(if access.file == File::Appended { *state } else { 0 }, value)),
            None => output.is_none_or(|read| read == state).then_some(*state),
        }
    }

    fn observes(&self, access: &Access, _: &u64) -> bool {
        access.value.is_none()
    }
}

fn path(directory: &Path, file: File) -> PathBuf {
    directory.join(format!("{file:?}"))
}

/// Performs `access`. A read returns the file's digest. Every other write is synced, or with
/// `is_durable` every write and rename.
fn perform(directory: &Path, access: Access, is_durable: bool) -> io::Result<u64> {
    let target = path(directory, access.file);
    let Some(value) = access.value else {
        let bytes = fs::read(target)?;
        let (values, rest) = bytes.as_chunks();
        let start = rest.len() as u64;
        return Ok(values.iter().map(|value| u64::from_le_bytes(*value)).fold(start, mix));
    };
    let written = if access.file == File::Renamed {
        directory.join(value.to_string())
    } else {
        target.clone()
    };
    let is_append = access.file == File::Appended;
    let mut file = OpenOptions::new()
        .write(true)
        .append(is_append)
        .create(true)
        .truncate(false)
        .open(&written)?;
    if is_append {
        file.write_all(&value.to_le_bytes())?;
    } else {
        file.write_all_at(&value.to_le_bytes(), 0)?;
    }
    if is_durable || value.is_multiple_of(2) {
        file.sync_all()?;
    }
    if written != target {
        fs::rename(written, target)?;
        if is_durable {
            fs::File::open(directory)?.sync_all()?;
        }
    }
    Ok(0)
}

/// Runs one client until `end`. `clock` orders the calls and returns of all clients.
fn run_client(
    (directory, is_unreliable): (&Path, bool),
    (seed, client): (u64, u64),
    clock: &AtomicU64,
    end: Instant,
) -> anyhow::Result<Vec<Operation<Access, u64>>> {
    let mut operations = Vec::new();
    for number in (0..).take_while(|_| Instant::now() < end) {
        let called = clock.fetch_add(1, SeqCst);
        let random = mix(mix(mix(1, seed), client), number) >> 32;
        let value = random.is_multiple_of(2).then_some(called + 1);
        let input = Access { file: FILES[(random / 2 % 3) as usize], value };
        let (outcome, pause) = match perform(directory, input, is_unreliable) {
            Ok(output) => (Outcome::Returned { at: clock.fetch_add(1, SeqCst), output }, PAUSE),
            Err(_) if is_unreliable => (Outcome::Unknown { until: None }, PAUSE_AFTER_FAILURE),
            Err(error) => {
                return Err(error).context(format!("{input:?} in {}", directory.display()));
            }
        };
        operations.push(Operation { client, called, input, outcome });
        std::thread::sleep(pause);
        while is_unreliable && !directory.exists() && Instant::now() < end {
            std::thread::sleep(PAUSE);
        }
    }
    Ok(operations)
}

/// Drops each read that returned the value of an overwrite in progress on its own mount. The kernel
/// puts those bytes into its page cache before the mount receives the write.
fn without_early_reads(
    history: &[Operation<Access, u64>],
    mounts: u64,
) -> Vec<Operation<Access, u64>> {
    let is_early = |read: &Operation<Access, u64>| {
        let Outcome::Returned { at: read_end, output } = read.outcome else { return false };
        let is_source = |write: &Operation<Access, u64>| {
            let Outcome::Returned { at: write_end, .. } = write.outcome else { return false };
            write.input.value.is_some_and(|value| mix(0, value) == output)
                && write.client % mounts == read.client % mounts
                && write.client.max(read.client) < mounts * CLIENTS_PER_MOUNT as u64
                && write.called < read_end
                && read.called < write_end
        };
        read.input.file == File::Overwritten
            && read.input.value.is_none()
            && history.iter().any(is_source)
    };
    history.iter().filter(|operation| !is_early(operation)).cloned().collect()
}

/// Records and checks one history. Returns the number of its operations, and of those that failed.
fn run_history(arguments: &FileHistories, seed: u64) -> anyhow::Result<(usize, usize)> {
    let directory_in = |mount: &PathBuf| mount.join(format!("history-{seed}"));
    let directories: Vec<PathBuf> = arguments.mounts.iter().map(directory_in).collect();
    let unreliable = arguments.unreliable.as_ref().map(directory_in);
    fs::create_dir(&directories[0])?;
    if arguments.full {
        return Ok((full::run(&directories, seed)?, 0));
    }
    FILES.iter().try_for_each(|file| fs::write(path(&directories[0], *file), []))?;
    let (clock, end) =
        (&AtomicU64::new(0), Instant::now() + Duration::from_secs(arguments.seconds));
    let clients = directories.iter().cycle().take(directories.len() * CLIENTS_PER_MOUNT);
    let clients =
        clients.map(|it| (&**it, false)).chain(unreliable.as_deref().map(|it| (it, true)));
    let (recorded, log) = std::thread::scope(|scope| {
        let log = scope.spawn(|| log::run(&directories, seed, end));
        let recorded = in_threads((0..).zip(clients), |(client, directory)| {
            run_client(directory, (seed, client), clock, end)
        });
        (recorded, log.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let log_operations = log?;
    let history = recorded.into_iter().collect::<anyhow::Result<Vec<_>>>()?.concat();
    let history = without_early_reads(&history, arguments.mounts.len() as u64);
    let failed = history.iter().filter(|it| matches!(it.outcome, Outcome::Unknown { .. })).count();
    match check(&Files, &history, SEARCH_BUDGET) {
        Verdict::Linearizable { .. } => Ok((history.len() + log_operations, failed)),
        Verdict::Violated { report } => anyhow::bail!("not linearizable:\n{report}"),
        Verdict::Exhausted { key } => anyhow::bail!("the search for an order of {key} gave up"),
    }
}

fn in_threads<T: Send, R: Send>(
    items: impl Iterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.map(|item| scope.spawn(move || work(item))).collect();
        threads
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Records and checks the histories, and prints a summary. A failed operation of a reliable mount fails
/// its history.
pub(crate) fn run(out: &mut impl Write, arguments: &FileHistories) -> anyhow::Result<ExitCode> {
    let seeds = arguments.seed..arguments.seed + arguments.histories;
    let (mut operations, mut failures, mut code) = (0, 0, ExitCode::SUCCESS);
    for (seed, result) in in_threads(seeds, |seed| (seed, run_history(arguments, seed))) {
        match result {
            Ok((all, failed)) => (operations, failures) = (operations + all, failures + failed),
            Err(error) => {
                writeln!(out, "history {seed}: {error:#}")?;
                code = ExitCode::FAILURE;
            }
        }
    }
    writeln!(
        out,
        "{} histories, {operations} operations, {failures} of unknown outcome",
        arguments.histories
    )?;
    Ok(code)
}
