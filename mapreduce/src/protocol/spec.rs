//! The job spec, which is submitted by the user, sent to workers and stored in the journal as JSON.

pub(crate) mod encoding;
mod formats;
pub(crate) mod mounts;
mod volume;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    streaming::{Streaming, properties},
    task::default_timeout,
};
use crate::{
    data::{
        files::User,
        input::record::RecordFormat,
        shuffle::{
            fields::Fields,
            order::{Order, Partitioner},
        },
    },
    error::Error,
};

/// Maximum number of reduce tasks in a job.
pub(crate) const MAX_REDUCES: u32 = 10_000;

/// How map output is sorted and partitioned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shuffle {
    pub(crate) order: Order,
    pub(crate) partitioner: Partitioner,
}

impl Shuffle {
    /// Byte order with range partitioning, which gives totally ordered output. `boundaries` are the
    /// first keys of the second and later partitions.
    #[must_use]
    pub fn ranges(mut boundaries: Vec<Vec<u8>>) -> Self {
        boundaries.sort();
        Self { order: Order::Bytes, partitioner: Partitioner::Ranges(boundaries) }
    }

    /// Byte order with Hadoop's hash partitioning of `Text` keys.
    #[must_use]
    pub fn hadoop() -> Self {
        Self { order: Order::Bytes, partitioner: Partitioner::Hadoop }
    }

    pub(crate) fn sort_by(&mut self, fields: Fields) {
        self.order = Order::Fields(fields);
    }

    pub(crate) fn partition_by(&mut self, fields: Fields) {
        self.partitioner = Partitioner::Fields(fields);
    }
}

/// The code that a job runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Program {
    /// A native job that is registered on the workers.
    Native {
        /// The registered name.
        name: String,
        /// Arguments for the job's factory.
        arguments: Vec<String>,
    },
    /// Hadoop Streaming programs.
    Streaming(Box<Streaming>),
}

/// The complete description of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    /// Display name.
    pub name: String,
    /// The code to run.
    pub program: Program,
    /// Input files, directories and glob patterns, as absolute paths in the file system. In all
    /// paths, bytes that are not UTF-8 are escaped with [`fs::path::escape`].
    pub inputs: Vec<String>,
    /// Mount point that absolute link targets start with. If empty, the targets are relative to the
    /// root of the file system.
    pub mountpoint: String,
    /// The output directory, which must not exist.
    pub output: String,
    /// Number of reduce tasks and output parts. With 0, each map writes one unsorted part.
    pub reduces: u32,
    /// How the input is divided into records.
    pub records: RecordFormat,
    /// Sort order and partitioning. `None` uses the program's own.
    pub shuffle: Option<Shuffle>,
    /// Approximate input size of one map task, typically 16 to 64 MiB.
    pub split_bytes: u64,
    /// Small files may share a map task.
    pub together: bool,
    /// Whether to read dot files, and the bookkeeping files of jobs.
    pub hidden: bool,
    /// Whether to read subdirectories of input directories.
    pub nested: bool,
    /// Whether the parts are compressed (`part-00000.gz`). [`Self::with_output_codec`] selects
    /// other codecs.
    pub gzip: bool,
    /// Whether to omit empty output parts.
    pub lazy: bool,
    /// Maximum failed attempts per map task and per reduce task.
    pub attempts: (u32, u32),
    /// Maximum records skipped per split. A record is skipped after two attempts fail on it. With
    /// 0, a bad record fails the job.
    pub skip: u32,
    /// Like `skip`, for the key groups of a partition.
    pub skip_groups: u32,
    /// A native function fails if it does not return, read, write or count for this long. Zero
    /// disables the timeout. Streaming programs have their own.
    pub timeout: Duration,
    /// Reduces start fetching once this percentage of maps is done and no map is waiting for a
    /// worker. Above 100, reduces start after all maps.
    pub early_percent: u32,
    /// Whether slow maps and slow reduces get backup (speculative) attempts.
    pub backups: (bool, bool),
    /// The job's share of worker slots, relative to concurrent jobs.
    pub weight: u32,
    /// A worker is considered lost after at most this long without a heartbeat.
    pub silence: Duration,
    /// Size of a map's sort buffer, capped by the worker's memory limit. 0 uses that limit.
    pub sort_bytes: u64,
    /// Whether map output is compressed.
    pub compress: bool,
    /// Length of the input paths' common parent directory. Set by the coordinator during planning.
    pub named_from: usize,
    /// The submitting user.
    pub user: User,
    /// Job properties, which streaming programs receive as environment variables.
    pub properties: BTreeMap<String, String>,
}

impl Default for JobSpec {
    fn default() -> Self {
        Self {
            name: String::new(),
            program: Program::Native { name: "wordcount".to_owned(), arguments: Vec::new() },
            inputs: Vec::new(),
            mountpoint: String::new(),
            output: String::new(),
            reduces: 2,
            records: RecordFormat::Lines,
            shuffle: None,
            split_bytes: 32 << 20,
            together: true,
            hidden: false,
            nested: true,
            gzip: false,
            lazy: false,
            attempts: (4, 4),
            skip: 0,
            skip_groups: 0,
            timeout: default_timeout(),
            early_percent: 5,
            backups: (true, true),
            weight: 4,
            silence: Duration::from_secs(10),
            sort_bytes: 0,
            compress: true,
            named_from: 0,
            user: User::default(),
            properties: BTreeMap::new(),
        }
    }
}

/// Converts a Hadoop priority name, such as `HIGH`, to a [`JobSpec::weight`].
#[must_use]
pub fn weight(priority: &str) -> Option<u32> {
    Some(match priority.to_ascii_uppercase().as_str() {
        "VERY_HIGH" => 16,
        "HIGH" => 8,
        "NORMAL" => 4,
        "LOW" => 2,
        "VERY_LOW" => 1,
        _ => return None,
    })
}

impl JobSpec {
    /// The programs of a streaming job.
    pub(crate) fn streaming(&self) -> Option<&Streaming> {
        match &self.program {
            Program::Streaming(streaming) => Some(streaming),
            Program::Native { .. } => None,
        }
    }

    /// Whether the only task of `kind` (`map` or `reduce`) may get a backup without evidence that it
    /// is slow. A streaming job must ask for that, because a lone script often has side effects.
    pub(crate) fn allows_lone_backup(&self, kind: &str) -> bool {
        let asked = properties::get(&self.properties, &format!("mapreduce.{kind}.speculative"));
        self.streaming().is_none() || asked.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
    }

    /// Validates the spec.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let bad = |text: &str| Err(Error::Spec(text.to_owned()));
        if self.inputs.is_empty() {
            return bad("a job needs an input");
        }
        if self.inputs.iter().any(|input| !input.starts_with('/')) {
            return bad("an input must be an absolute path in the file system");
        }
        if !self.output.starts_with('/') || self.output.trim_end_matches('/').is_empty() {
            return bad("the output must be an absolute path in the file system, below its root");
        }
        if self.reduces > MAX_REDUCES {
            return Err(Error::Spec(format!(
                "a job has at most {MAX_REDUCES} reduces, not {}",
                self.reduces
            )));
        }
        if let Program::Streaming(program) = &self.program {
            program.check()?;
        }
        match &self.records {
            RecordFormat::Fixed(0) => bad("the record length must be at least 1 byte"),
            RecordFormat::Delimited(delimiter) if delimiter.is_empty() => {
                bad("the record delimiter is empty")
            }
            _ => self.check_formats(),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn streaming_job_must_ask_for_a_lone_backup() {
        assert!(super::JobSpec::default().allows_lone_backup("map"));
        for (option, expected) in [
            ("-verbose", [false, false]),
            ("-Dmapreduce.reduce.speculative=true", [false, true]),
            ("-Dmapred.map.tasks.speculative.execution=true", [true, false]),
        ] {
            let words = ["-input", "/a", "-output", "/b", option].map(str::to_owned);
            let spec = crate::streaming_options(&words, &|_| false).unwrap().spec;
            assert_eq!(["map", "reduce"].map(|kind| spec.allows_lone_backup(kind)), expected);
        }
    }
}
