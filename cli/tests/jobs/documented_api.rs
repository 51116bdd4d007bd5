//! Uses each Rust item that the manual shows, as a user's program would. If this stops compiling, the
//! change breaks such programs, and needs an upgrade step in the changelog.
#![expect(dead_code, reason = "the compiler is the test")]

use std::{
    ffi::OsString,
    fs::Permissions,
    io::{self, SeekFrom},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, SystemTime},
};

use client::{
    Client, ClientOptions, DirEntry, File, Metadata, OpenOptions, OutagePolicy, User,
    failure::{Failure, Kind},
};
use job::mapreduce::{
    Combiner, Datum, Emitter, Error, Fixed, IdentityReducer, InputFormat, Job, JobSpec, Key,
    KeyValueLines, Lines, Mapper, OutputFormat, Partitioner, Raw, Record, RecordFormat, Reducer,
    SumReducer, Text, TextLines, Values, WholeFile,
};
use lockservice::registry::{NodePath, recipes};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

async fn open_and_close() -> io::Result<()> {
    let mut options = ClientOptions::new();
    options.timeout(Duration::from_secs(9)).read_only(true).outage_policy(OutagePolicy::default());
    let client = match options.open("cluster#volume").await {
        Ok(client) => client,
        Err(failure @ Failure { kind: Kind::Usage | Kind::Unreachable | Kind::Failed, .. }) => {
            return Err(io::Error::other(format!("{failure:#}")));
        }
        Err(_) => Client::open("cluster").await?,
    };
    let guest = client.as_user(User { uid: 1001, gid: 100, groups: vec![], umask: 0o077 });
    guest.clone().close().await
}

async fn paths(client: &Client) -> io::Result<()> {
    client.create_dir("a").await?;
    client.create_dir_all("/a/b").await?;
    client.write("/a/f", "text").await?;
    let _: Vec<u8> = client.read("/a/f").await?;
    let _: String = client.read_to_string("/a/f").await?;
    client.symlink("f", "/a/link").await?;
    let _: PathBuf = client.read_link("/a/link").await?;
    let _: bool = client.exists("/a").await?;
    client.set_permissions("/a", Permissions::from_mode(0o700)).await?;
    for it in [client.metadata("/a").await?, client.symlink_metadata("/a/link").await?] {
        let _: (u64, Permissions, SystemTime) = (it.len(), it.permissions(), it.modified()?);
        let _: [bool; 3] = [it.is_file(), it.is_dir(), it.is_symlink()];
    }
    let entries: Vec<DirEntry> = client.read_dir("/a").await?;
    for entry in entries.iter().filter(|it| it.is_file() || it.is_dir() || it.is_symlink()) {
        client.rename(entry.path(), entry.file_name()).await?;
    }
    client.remove_file("f").await?;
    client.remove_dir("b").await?;
    client.remove_dir_all("a").await
}

async fn files(client: &Client) -> io::Result<impl AsyncRead + AsyncWrite + AsyncSeek> {
    let _: [File; 2] = [client.create("f").await?, client.open_file("f").await?];
    let mut options = OpenOptions::new();
    options.read(true).write(true).append(false).truncate(true).create(true).create_new(false);
    let mut file = options.mode(0o600).open(client, "f").await?;
    file.write_all(b"text").await?;
    file.write_all_at(b"text", 4).await?;
    let _: u64 = file.seek(SeekFrom::Start(0)).await?;
    file.read_exact(&mut [0; 2]).await?;
    let _: usize = file.read(&mut [0; 2]).await? + file.read_at(&mut [0; 2], 1).await?;
    file.read_to_end(&mut Vec::new()).await?;
    file.set_len(1).await?;
    file.sync_all().await?;
    let _: Metadata = file.metadata().await?;
    if !file.try_lock().await? && !file.try_lock_shared().await? {
        file.lock_shared().await?;
        file.lock().await?;
    }
    file.unlock().await?;
    file.set_xattr("user.a", b"1").await?;
    let _: Option<Vec<u8>> = file.get_xattr("user.a").await?;
    let _: Vec<OsString> = file.list_xattr().await?;
    file.remove_xattr("user.a").await?;
    Ok(file)
}

async fn coordinate(client: &Client, node: NodePath) -> Result<(), lockservice::Error> {
    let registry = client.registry();
    let deadline = world::Time::NEVER;
    recipes::Members::new(&registry, node.clone()).join("a", "data").await?;
    recipes::Election::new(&registry, node.clone()).campaign("data").await?;
    recipes::Mutex::new(&registry, node.clone()).lock(deadline).await?;
    recipes::ReadWriteLock::new(&registry, node.clone()).read(deadline).await?;
    recipes::DoubleBarrier::new(&registry, node.clone(), 2).enter("a", deadline).await?;
    recipes::Configuration::new(&registry, node.clone()).read(deadline).await?;
    drop(recipes::Counter::new(&registry, node));
    Ok(())
}

/// A user's own key, input format, mapper, reducer, combiner and partitioner.
#[derive(Clone)]
struct Own;

impl Datum for Own {
    type Ref<'a> = &'a [u8];

    fn write(value: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        Raw::write(value, out)
    }

    fn read(bytes: &[u8]) -> Result<&[u8], Error> {
        Ok(bytes)
    }

    fn show(value: &[u8], out: &mut Vec<u8>) {
        out.extend(value);
    }
}

impl Key for Own {}

impl InputFormat for Own {
    type Ref<'a> = &'a [u8];

    fn rule() -> Option<RecordFormat> {
        Some(RecordFormat::Lines)
    }

    fn read(bytes: &[u8]) -> Result<&[u8], Error> {
        Ok(bytes)
    }
}

impl Mapper for Own {
    type Input = Self;
    type Key = Self;
    type Value = u64;

    fn map(
        &mut self,
        record: &Record<'_, Self>,
        out: &mut Emitter<'_, Self, u64>,
    ) -> Result<(), Error> {
        out.count("group", "records", 1);
        out.emit(&fs::path::unescape(record.path), record.offset)?;
        out.emit(record.data, 1)
    }

    fn finish(&mut self, _: &mut Emitter<'_, Self, u64>) -> Result<(), Error> {
        Err(Error::Job("reason".into()))
    }
}

impl Reducer for Own {
    type Key = Self;
    type Value = u64;
    type OutKey = Self;
    type OutValue = u64;

    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_, u64>,
        out: &mut Emitter<'_, Self, u64>,
    ) -> Result<(), Error> {
        while let Some(value) = values.next()? {
            out.emit(key, value)?;
        }
        Ok(())
    }

    fn finish(&mut self, _: &mut Emitter<'_, Self, u64>) -> Result<(), Error> {
        Ok(())
    }
}

impl Partitioner<Self> for Own {
    fn partition(&self, key: &[u8], partitions: u32) -> u32 {
        key.len() as u32 % partitions
    }
}

fn own(arguments: &[String]) -> Result<Job, Error> {
    const fn ready_made<K: Key, I: InputFormat, C: Combiner>() {}
    ready_made::<(Text, u32), Lines, Own>();
    ready_made::<(Raw, u64), TextLines, Own>();
    ready_made::<(i32, i64), KeyValueLines, Own>();
    ready_made::<(), Fixed<100>, Own>();
    ready_made::<Own, WholeFile, Own>();
    drop(JobSpec::default().with_max_record_bytes(1 << 20));
    let formats = [
        OutputFormat::LINES,
        OutputFormat::RECORDS,
        OutputFormat::NUL_SEPARATED,
        OutputFormat { separator: b",", end: b"\n" },
    ];
    Ok(match arguments.len() {
        0 => Job::builder(Own, SumReducer::default()).sum().partition(Own).into(),
        1 => Job::builder(Own, IdentityReducer::default()).total_order().into(),
        count => Job::builder(Own, Own).combine(Own).output(formats[count]).into(),
    })
}

mod job_binary {
    job::main! { "own" => super::own }
}

mod full_binary {
    plumeria_cli::main! { "own" => super::own }
}

fn binary_with_the_built_in_jobs() -> ExitCode {
    plumeria_cli::main(plumeria_cli::JobRegistry::builtin().with("own", own))
}
