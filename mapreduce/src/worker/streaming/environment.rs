//! The environment of a streaming attempt's programs, with Hadoop's variable names.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use world::Spawn;

use super::{job_dir::JobDir, process::Launch};
use crate::{
    error::Error,
    proto::Piece,
    protocol::{
        streaming::{
            CommandLine, InputClass, Streaming, TRUNCATE_LIMIT, properties, scripts, shell,
        },
        task,
    },
    worker::{
        options::TaskUser,
        task::{MapWork, ReduceWork, TaskContext},
    },
};

/// What bash runs before the text of a command.
const STRICT_PRELUDE: &str = include_str!("strict.bash");

/// The identity and environment variables of an attempt.
pub(crate) struct Task {
    is_map: bool,
    /// For example `m-00003-0`. Also names the working directory and the log.
    pub(crate) label: String,
    directory: PathBuf,
    /// The file that a shell creates if one of its stages fails.
    failure_marker: PathBuf,
    user: Option<TaskUser>,
    environment: BTreeMap<OsString, OsString>,
}

impl Task {
    pub(crate) async fn map(ctx: &TaskContext, work: &MapWork) -> Self {
        // A mapper would take the first of several files for the only one.
        let is_combined =
            ctx.streaming().is_some_and(|it| it.input_class == InputClass::CombineText);
        let input = work.pieces.first().filter(|_| !is_combined);
        Self::new(ctx, (task::Task::Map(work.map), work.attempt), input).await
    }

    pub(crate) async fn reduce(ctx: &TaskContext, work: &ReduceWork) -> Self {
        Self::new(ctx, (task::Task::Reduce(work.reduce), work.attempt), None).await
    }

    async fn new(ctx: &TaskContext, attempt: (task::Task, u32), input: Option<&Piece>) -> Self {
        let (dirs, label) = (JobDir::of(ctx), attempt.0.label(attempt.1));
        let own = task_properties(ctx, attempt, input, &mountpoint(ctx).await);
        let mut all = ctx.spec.properties.clone();
        all.extend(own.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        let limit = ctx.spec.properties.get(TRUNCATE_LIMIT);
        let limit = limit.and_then(|limit| limit.trim().parse().ok()).unwrap_or(usize::MAX);
        let given = ctx.spec.properties.iter().map(|(name, value)| {
            let value = properties::expand(&all, name).unwrap_or_else(|| value.clone());
            (name.as_str(), value.chars().take(limit).collect::<String>())
        });
        let mut environment: BTreeMap<OsString, OsString> = BTreeMap::new();
        for (name, value) in given.chain(own) {
            let names = properties::names(name).into_iter();
            environment.extend(names.map(|name| (variable(name).into(), to_os(&value))));
        }
        let directory = dirs.work(&label);
        let user = ctx.task_user.clone();
        environment.insert("TMPDIR".into(), dirs.temporary(&label).into());
        environment.extend(user.as_ref().map(|_| ("HOME".into(), directory.clone().into())));
        let is_map = matches!(attempt.0, task::Task::Map(_));
        let failure_marker = dirs.temporary(&label).join(".failed-stage");
        Self { is_map, label, directory, failure_marker, user, environment }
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
        spawn.environment = environment;
        self.user.iter().for_each(|user| user.apply_to(&mut spawn));
        let memory = match self.is_map {
            true => program.memory.0.map(|bytes| (bytes, "mapreduce.map.memory.mb")),
            false => program.memory.1.map(|bytes| (bytes, "mapreduce.reduce.memory.mb")),
        };
        let text = scripts::shell_text_position(words).filter(|_| program.exit_counts);
        let strict = text.map(|at| self.in_strict_shell(&spawn, words, at)).transpose()?;
        Ok(Launch {
            failure_marker: strict.as_ref().map(|_| self.failure_marker.clone()),
            actual: strict.unwrap_or_else(|| spawn.clone()),
            is_grep: scripts::is_grep(name),
            spawn,
            scripts: script_names(words, program),
            memory,
            timeout: program.timeout,
            exit_counts: program.exit_counts,
        })
    }

    /// Changes `spawn`, whose word `at` is the text for a shell, so that a failed stage fails it.
    fn in_strict_shell(
        &self,
        spawn: &Spawn,
        words: &CommandLine,
        at: usize,
    ) -> Result<Spawn, Error> {
        let malformed = |reason| Error::Spec(format!("cannot run {:?}: {reason}", words[at]));
        let text = shell::add_checks(&words[at]).map_err(malformed)?.text;
        let mut strict = spawn.clone();
        strict.program = Path::new(&spawn.program).with_file_name("bash").into();
        // In a variable, the prelude does not shift the line numbers in bash's messages.
        strict.arguments[at - 1] = to_os(&format!("eval \"$plumeria_strict\"; {text}"));
        strict.environment.insert("plumeria_strict".into(), STRICT_PRELUDE.into());
        strict.environment.insert("plumeria_failure".into(), self.failure_marker.clone().into());
        if strict.program != spawn.program && text.contains("echo") {
            strict.environment.insert("plumeria_echo".into(), "sh".into());
        }
        Ok(strict)
    }
}

/// The file names of the user's own code.
fn script_names(words: &CommandLine, program: &Streaming) -> Vec<String> {
    let shipped = program.files.iter().map(|file| file.name.as_str());
    let paths = scripts::simple_commands(words).into_iter().flatten().chain(shipped);
    let paths = paths.filter(|path| scripts::is_script(path) || path.starts_with("./"));
    paths.map(scripts::file_name).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The properties that describe an attempt. `mountpoint` turns a path in the volume into a path on
/// this machine.
fn task_properties(
    ctx: &TaskContext,
    (task, attempt): (task::Task, u32),
    input: Option<&Piece>,
    mountpoint: &str,
) -> Vec<(&'static str, String)> {
    let (kind, number) = match task {
        task::Task::Map(number) => ('m', number),
        task::Task::Reduce(number) => ('r', number),
    };
    let (dirs, job) = (JobDir::of(ctx), format!("{:016x}_0001", ctx.job_id));
    let task_id = format!("{job}_{kind}_{number:06}");
    let mut all = vec![
        ("mapreduce.job.id", format!("job_{job}")),
        ("mapreduce.job.name", ctx.spec.name.clone()),
        ("mapreduce.job.reduces", ctx.spec.reduces.to_string()),
        ("mapreduce.job.local.dir", to_text(&dirs.shared())),
        ("mapreduce.task.id", format!("task_{task_id}")),
        ("mapreduce.task.attempt.id", format!("attempt_{task_id}_{attempt}")),
        ("mapreduce.task.partition", number.to_string()),
        ("mapreduce.task.ismap", (kind == 'm').to_string()),
        ("mapreduce.task.output.dir", to_text(&dirs.side_files(&task.label(attempt)))),
        ("mapreduce.output.fileoutputformat.outputdir", format!("{mountpoint}{}", ctx.spec.output)),
    ];
    if let Some(piece) = input {
        all.extend([
            ("mapreduce.map.input.file", format!("{mountpoint}{}", piece.path)),
            ("mapreduce.map.input.start", piece.offset.to_string()),
            ("mapreduce.map.input.length", piece.length.to_string()),
        ]);
    }
    all
}

/// A mount point of the volume on this machine, preferably the submitter's. Without a mount, the
/// result is the submitter's mount point, so that paths at least read as they were typed.
async fn mountpoint(ctx: &TaskContext) -> String {
    let submitted = PathBuf::from(to_os(&ctx.spec.mountpoint));
    let mounts = match ctx.options.mounts.clone() {
        Some(list) => ctx.world.blocking(move || list()).await,
        None => Vec::new(),
    };
    let local = mounts.first().filter(|_| !mounts.contains(&submitted)).unwrap_or(&submitted);
    to_text(local).trim_end_matches('/').to_owned()
}

/// A path in the form of the strings of a job spec.
fn to_text(path: &Path) -> String {
    fs::path::escape(path.as_os_str().as_bytes()).into_owned()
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
