//! The environment of a streaming attempt's programs, with Hadoop's variable names.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
};

use world::{Spawn, UserIds};

use super::{job_dir::JobDir, process::Launch};
use crate::{
    error::Error,
    protocol::{
        streaming::{CommandLine, Streaming, TRUNCATE_LIMIT},
        task,
    },
    worker::task::{MapWork, ReduceWork, TaskContext},
};

/// The identity and environment variables of an attempt.
pub(crate) struct Task {
    is_map: bool,
    /// For example `m-00003-0`. Also names the working directory and the log.
    pub(crate) label: String,
    directory: PathBuf,
    user: Option<UserIds>,
    /// The prefix that turns a path in the volume into a path on this machine.
    mountpoint: OsString,
    environment: BTreeMap<OsString, OsString>,
}

impl Task {
    pub(crate) async fn map(ctx: &TaskContext, work: &MapWork) -> Self {
        let mut task = Self::new(ctx, task::Task::Map(work.map), work.attempt).await;
        if let Some(piece) = work.pieces.first() {
            let file = task.local_path(&piece.path);
            task.set(&["mapreduce.map.input.file", "map.input.file"], file);
            task.set(&["mapreduce.map.input.start", "map.input.start"], piece.offset.to_string());
            task.set(&["mapreduce.map.input.length", "map.input.length"], piece.length.to_string());
        }
        task
    }

    pub(crate) async fn reduce(ctx: &TaskContext, work: &ReduceWork) -> Self {
        Self::new(ctx, task::Task::Reduce(work.reduce), work.attempt).await
    }

    async fn new(ctx: &TaskContext, task: task::Task, attempt: u32) -> Self {
        let (is_map, kind, number) = match task {
            task::Task::Map(number) => (true, 'm', number),
            task::Task::Reduce(number) => (false, 'r', number),
        };
        let (dirs, label) = (JobDir::of(ctx), task.label(attempt));
        let mut task = Self {
            is_map,
            directory: dirs.work(&label),
            user: dirs.task_user,
            mountpoint: mountpoint(ctx).await,
            environment: BTreeMap::new(),
            label,
        };
        let limit = ctx.spec.properties.get(TRUNCATE_LIMIT);
        let limit = limit.and_then(|limit| limit.trim().parse().ok()).unwrap_or(usize::MAX);
        for (name, value) in &ctx.spec.properties {
            task.set(&[name], to_os(&value.chars().take(limit).collect::<String>()));
        }
        let job = format!("{:016x}_0001", ctx.job_id);
        let task_id = format!("{job}_{kind}_{number:06}");
        task.set(&["mapreduce.job.id", "mapred.job.id"], format!("job_{job}"));
        task.set(&["mapreduce.job.name"], to_os(&ctx.spec.name));
        task.set(&["mapreduce.task.id", "mapred.tip.id"], format!("task_{task_id}"));
        let attempt_id = format!("attempt_{task_id}_{attempt}");
        task.set(&["mapreduce.task.attempt.id", "mapred.task.id"], attempt_id);
        task.set(&["mapreduce.task.partition", "mapred.task.partition"], number.to_string());
        let names = ["mapreduce.task.ismap", "mapreduce.task.is.map", "mapred.task.is.map"];
        task.set(&names, is_map.to_string());
        task.set(&["mapreduce.job.reduces", "mapred.reduce.tasks"], ctx.spec.reduces.to_string());
        let output = task.local_path(&ctx.spec.output);
        task.set(&["mapreduce.output.fileoutputformat.outputdir", "mapred.output.dir"], output);
        let side_files = dirs.side_files(&task.label);
        task.set(&["mapreduce.task.output.dir", "mapred.work.output.dir"], side_files);
        task.set(&["mapreduce.job.local.dir", "job.local.dir"], dirs.shared());
        if task.user.is_some() {
            task.set(&["HOME"], task.directory.clone());
        }
        task
    }

    /// Sets the environment variables for the names of one property.
    fn set(&mut self, names: &[&str], value: impl Into<OsString>) {
        let value = value.into();
        self.environment.extend(names.iter().map(|name| (variable(name).into(), value.clone())));
    }

    fn local_path(&self, path: &str) -> OsString {
        let mut local = self.mountpoint.clone();
        local.push(to_os(path));
        local
    }

    /// Describes how to run the program `words` in this attempt.
    pub(crate) fn launch(&self, words: &CommandLine, program: &Streaming) -> Result<Launch, Error> {
        let (name, arguments) =
            words.split_first().ok_or_else(|| Error::Spec("a command is empty".to_owned()))?;
        let mut environment = self.environment.clone();
        let given = program.environment.iter();
        environment.extend(given.map(|(name, value)| (to_os(name), to_os(value))));
        // Put the working directory on PATH, so that shipped programs are found by name.
        let inherited = environment.remove(OsStr::new("PATH")).or_else(|| std::env::var_os("PATH"));
        let mut path = self.directory.clone().into_os_string();
        path.extend([":".into(), inherited.unwrap_or_default()]);
        environment.insert("PATH".into(), path);
        let mut spawn = Spawn::new(to_os(name), &self.directory);
        spawn.arguments = arguments.iter().map(|argument| to_os(argument)).collect();
        (spawn.environment, spawn.user) = (environment, self.user);
        let memory = match self.is_map {
            true => program.memory.0.map(|bytes| (bytes, "mapreduce.map.memory.mb")),
            false => program.memory.1.map(|bytes| (bytes, "mapreduce.reduce.memory.mb")),
        };
        Ok(Launch { spawn, memory, timeout: program.timeout, exit_counts: program.exit_counts })
    }
}

/// A mount point of the volume on this machine, preferably the submitter's. Without a mount, the
/// result is the submitter's mount point, so that paths at least read as they were typed.
async fn mountpoint(ctx: &TaskContext) -> OsString {
    let submitted = PathBuf::from(to_os(&ctx.spec.mountpoint));
    let mounts = match ctx.options.mounts.clone() {
        Some(list) => ctx.world.blocking(move || list()).await,
        None => Vec::new(),
    };
    let local = mounts.first().filter(|_| !mounts.contains(&submitted)).unwrap_or(&submitted);
    let bytes = local.as_os_str().as_bytes();
    OsStr::from_bytes(bytes.strip_suffix(b"/").unwrap_or(bytes)).to_owned()
}

/// The bytes that a string of the job spec stands for.
fn to_os(text: &str) -> OsString {
    OsStr::from_bytes(&fs::path::unescape(text)).to_owned()
}

/// The variable name for a property: every non-alphanumeric character becomes an underscore.
fn variable(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn dots_become_underscores() {
        assert_eq!(super::variable("mapreduce.job.id"), "mapreduce_job_id");
        assert_eq!(super::variable("a-b.c1"), "a_b_c1");
    }
}
