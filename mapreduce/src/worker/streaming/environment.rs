//! The environment of a streaming attempt's programs, with Hadoop's variable names.

use std::{collections::BTreeMap, path::PathBuf};

use crate::{
    error::Error,
    protocol::{
        streaming::{CommandLine, Streaming},
        task,
    },
    worker::task::{MapWork, ReduceWork, TaskContext},
};

/// The identity and environment variables of an attempt.
pub(crate) struct Task {
    is_map: bool,
    /// For example `m-00003-0`. Also names the working directory and the log.
    pub(crate) label: String,
    environment: BTreeMap<String, String>,
}

impl Task {
    pub(crate) fn map(ctx: &TaskContext, work: &MapWork) -> Self {
        let mut task = Self::new(ctx, task::Task::Map(work.map), work.attempt);
        if let Some(piece) = work.pieces.first() {
            let (start, length) = (piece.offset.to_string(), piece.length.to_string());
            task.set("mapreduce.map.input.file", &piece.path);
            task.set("mapreduce.map.input.start", &start);
            task.set("mapreduce.map.input.length", &length);
            task.set("map.input.file", &piece.path);
            task.set("map.input.start", &start);
            task.set("map.input.length", &length);
        }
        task
    }

    pub(crate) fn reduce(ctx: &TaskContext, work: &ReduceWork) -> Self {
        Self::new(ctx, task::Task::Reduce(work.reduce), work.attempt)
    }

    fn new(ctx: &TaskContext, task: task::Task, attempt: u32) -> Self {
        let (is_map, kind, number) = match task {
            task::Task::Map(number) => (true, 'm', number),
            task::Task::Reduce(number) => (false, 'r', number),
        };
        let mut task = Self { is_map, label: task.label(attempt), environment: BTreeMap::new() };
        for (name, value) in &ctx.spec.properties {
            task.set(name, value);
        }
        let job = format!("{:016x}", ctx.job_id);
        let job_id = format!("job_{job}_0001");
        let task_id = format!("task_{job}_0001_{kind}_{number:06}");
        let attempt_id = format!("attempt_{job}_0001_{kind}_{number:06}_{attempt}");
        let reduces = ctx.spec.reduces.to_string();
        let is_map = is_map.to_string();
        for (name, value) in [
            ("mapreduce.job.id", job_id.as_str()),
            ("mapreduce.job.name", &ctx.spec.name),
            ("mapreduce.task.id", &task_id),
            ("mapreduce.task.attempt.id", &attempt_id),
            ("mapreduce.task.partition", &number.to_string()),
            ("mapreduce.task.ismap", &is_map),
            ("mapreduce.job.reduces", &reduces),
            ("mapreduce.output.fileoutputformat.outputdir", &ctx.spec.output),
            ("mapred.job.id", &job_id),
            ("mapred.tip.id", &task_id),
            ("mapred.task.id", &attempt_id),
            ("mapred.task.partition", &number.to_string()),
            ("mapred.task.is.map", &is_map),
            ("mapred.reduce.tasks", &reduces),
            ("mapred.output.dir", &ctx.spec.output),
        ] {
            task.set(name, value);
        }
        task
    }

    /// Sets the environment variable for a property.
    fn set(&mut self, name: &str, value: &str) {
        self.environment.insert(variable(name), value.to_owned());
    }

    /// Builds the command that runs a program of this attempt in `directory`.
    pub(crate) fn command(
        &self,
        words: &CommandLine,
        program: &Streaming,
        directory: PathBuf,
    ) -> Result<world::Command, Error> {
        let (name, arguments) =
            words.split_first().ok_or_else(|| Error::Spec("a command is empty".to_owned()))?;
        let mut environment = self.environment.clone();
        environment.extend(program.environment.clone());
        // Put the working directory on PATH, so that shipped programs are found by name.
        let path = environment.get("PATH").cloned();
        let path = path.or_else(|| std::env::var("PATH").ok()).unwrap_or_default();
        environment.insert("PATH".to_owned(), format!("{}:{path}", directory.display()));
        Ok(world::Command {
            program: name.clone(),
            arguments: arguments.to_vec(),
            environment,
            directory,
            memory: if self.is_map { program.memory.0 } else { program.memory.1 },
        })
    }
}

/// The variable name for a property: every non-alphanumeric character becomes an underscore.
pub(crate) fn variable(name: &str) -> String {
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
