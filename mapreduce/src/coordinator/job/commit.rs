//! Commits a job's results as its submitter: each output part, then the side files and `_SUCCESS`.

use std::{collections::BTreeSet, sync::Arc};

use fs::Kind;
use world::Time;

use super::{
    Summary, Watch,
    driver::{JobDriver, Message},
};
use crate::{
    coordinator::{
        journal, output,
        scheduler::{Event, WorkerNo},
    },
    data::files::{Files, locks, user},
    error::Error,
    protocol::{markers, progress::Phase, spec::Program, task::Task},
};

impl JobDriver {
    /// The file system with the permissions of the job's user.
    pub(super) fn files(&self) -> Arc<dyn Files> {
        user::for_user(&self.cluster.files, &self.spec.user)
    }

    /// Renames an attempt's output to its final name.
    pub(super) fn commit(&mut self, task: Task, attempt: u32) {
        let from = output::temporary(&self.spec, self.id, task, attempt);
        let to = output::part(&self.spec, task);
        let (files, sender, lazy) = (self.files(), self.sender(), self.spec.lazy);
        self.spawn("job-commit", async move {
            let renaming = output::commit_part(files.as_ref(), (&from, &to), lazy);
            // A stalled worker may hold the lock of a neighbouring part.
            let event = match locks::without_prefetch(renaming).await {
                Ok(()) => Event::Committed { task, attempt },
                Err(error) => Event::Failed {
                    worker: WorkerNo(u32::MAX),
                    task,
                    attempt,
                    reason: format!("renaming the output to {to}: {error}"),
                    lost: Vec::new(),
                    record: None,
                },
            };
            let _ = sender.send(Message::Event(event, None)).await;
        });
    }

    pub(super) async fn finish(&mut self, watch: &Watch) -> Result<Summary, Error> {
        watch.progress.send_replace(self.progress(Phase::Finishing));
        let files = self.files();
        self.verify_input(&files).await?;
        self.commit_side_files(files.as_ref()).await?;
        output::write_success_marker(files.as_ref(), &self.spec.output, self.id).await?;
        let stats = self.machine.scheduler.stats();
        Ok(Summary {
            counters: self.machine.counters(),
            maps: self.splits.len() as u32,
            reduces: self.spec.reduces,
            failures: stats.failures,
            backups: (stats.backups, stats.backups_won),
            skips: self.machine.skips(),
            elapsed: self.now().since(Time::ZERO),
        })
    }

    /// Fails unless the maps have read one state of the input.
    async fn verify_input(&self, files: &Arc<dyn Files>) -> Result<(), Error> {
        let read = &self.machine.ranges_read;
        let success = output::success(&self.spec.output);
        let failed = |error| Error::files(format!("checking {success}"), error);
        // An earlier coordinator may have finished the job, after which its input may change.
        if read.may_have_changed() && files.stat(&success).await.map_err(failed)?.is_none() {
            read.verify(files, &self.splits).await?;
        }
        Ok(())
    }

    /// Moves the side files of the accepted attempts into the output. Idempotent.
    async fn commit_side_files(&self, files: &dyn Files) -> Result<(), Error> {
        if !matches!(self.spec.program, Program::Streaming(_)) {
            return Ok(());
        }
        let dir = markers::side_files_dir(&self.spec.output, self.id);
        let failed = |error| Error::files(format!("listing the side files in {dir}"), error);
        let Some(stat) = files.stat(&dir).await.map_err(failed)? else { return Ok(()) };
        let accepted: BTreeSet<_> =
            self.machine.accepted().map(|(task, attempt)| task.label(attempt)).collect();
        for entry in files.list(stat.ino).await.map_err(failed)? {
            let label = fs::path::escape(&entry.name);
            if accepted.contains(label.as_ref()) {
                merge(files, format!("{dir}/{label}"), &self.spec.output, self.id).await?;
            }
        }
        // The moves must be durable before `_SUCCESS` is.
        files.settle().await.map_err(failed)
    }
}

/// Moves the contents of the directory `from` into the output directory, without replacing a file.
async fn merge(files: &dyn Files, from: String, output: &str, job: u64) -> Result<(), Error> {
    let success = output::success(output);
    let internal = [format!("{output}/{}", markers::TEMPORARY), journal::directory(output)];
    let mut pending = vec![(from, output.to_owned())];
    while let Some((from, to)) = pending.pop() {
        let failed = |error| Error::files(format!("moving the side files in {from}"), error);
        let Some(stat) = files.stat(&from).await.map_err(failed)? else { continue };
        for entry in files.list(stat.ino).await.map_err(failed)? {
            let name = fs::path::escape(&entry.name);
            let (source, target) = (format!("{from}/{name}"), format!("{to}/{name}"));
            let is_free = target != success && !internal.contains(&target);
            let existing = files.stat(&target).await.map_err(failed)?.map(|stat| stat.kind);
            match (entry.stat.kind, existing) {
                (_, None) if is_free => {
                    if to == output {
                        let marker =
                            format!("{}/{name}", markers::side_file_names_dir(output, job));
                        files.make_directories(&marker).await.map_err(failed)?;
                    }
                    files.rename(&source, &target).await.map_err(failed)?;
                }
                (Kind::Directory, Some(Kind::Directory)) if is_free => {
                    pending.push((source, target));
                }
                _ => {
                    return Err(Error::Job(format!(
                        "cannot add the side file {target}: the name is taken; put \
                         mapreduce_task_id into the names of files in mapreduce_task_output_dir"
                    )));
                }
            }
        }
    }
    Ok(())
}
