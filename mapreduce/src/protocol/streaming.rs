//! The spec of a Hadoop Streaming job, whose mappers, combiners and reducers are programs that read
//! and write lines. As in Hadoop, a line is key, tab, value, and a line without a tab is a key with
//! an empty value.

pub(crate) mod encoding;
pub(crate) mod java;
pub(crate) mod lines;
pub(crate) mod pack;
pub(crate) mod properties;
pub(crate) mod scripts;
pub(crate) mod shell;
mod typed_bytes;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::task::default_timeout;
use crate::error::Error;
use encoding::{Encoding, Encodings};
use lines::Format;

/// The property that limits the length of property values in a program's environment.
pub(crate) const TRUNCATE_LIMIT: &str = "stream.jobconf.truncate.limit";

/// The reducer that stands for Hadoop's aggregators.
pub(crate) const AGGREGATE: &str = "aggregate";

/// A program and its arguments.
pub(crate) type CommandLine = Vec<String>;

/// A file that is placed in the working directory of every attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShippedFile {
    /// Path in the file system while the job runs.
    pub path: String,
    /// Name in the working directory.
    pub name: String,
    /// Whether to unpack the file into a directory called `name`.
    pub archive: bool,
}

/// What `-inputformat` selects, beyond the format of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InputClass {
    /// The option was not given.
    #[default]
    Unspecified,
    /// Several files may share a map.
    CombineText,
    /// Each map reads the header of its file, and whole CSV records.
    Csv,
    Other,
}

/// The programs and line formats of a streaming job. Serialized in the job spec.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Streaming {
    /// `None` passes lines through unchanged.
    pub(crate) mapper: Option<CommandLine>,
    pub(crate) combiner: Option<CommandLine>,
    /// `None` passes lines through unchanged. The single word `aggregate` selects Hadoop's built-in
    /// aggregators.
    pub(crate) reducer: Option<CommandLine>,
    /// Environment variables set by the user, in addition to the job properties.
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) files: Vec<ShippedFile>,
    /// How records are framed. The line formats below apply to text.
    #[serde(default, skip_serializing_if = "Encodings::is_text")]
    pub(crate) encodings: Encodings,
    /// Line format of the mapper's output.
    pub(crate) map_output: Format,
    /// Line format of the reducer's output.
    pub(crate) reduce_output: Format,
    /// Key-value separator in the mapper's input.
    pub(crate) map_input: String,
    /// Key-value separator in the reducer's input.
    pub(crate) reduce_input: String,
    /// Key-value separator in the job's output.
    pub(crate) output: String,
    /// Line format of the input, if records are parsed as key and value.
    pub(crate) key_value: Option<Format>,
    /// Prefix each line of mapper input with its file offset.
    pub(crate) with_offset: bool,
    /// With `key_value`, the mapper reads only the values, as text.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) omits_key: bool,
    #[serde(default)]
    pub(crate) input_class: InputClass,
    /// A line of the final output gets no separator that it has not had. Not so in the unfinished jobs
    /// of earlier releases.
    #[serde(default)]
    pub(crate) keeps_lines: bool,
    /// Whether a non-zero exit code fails the attempt.
    pub(crate) exit_counts: bool,
    /// A program is killed if it does not read, write or report for this long. Zero means never.
    pub(crate) timeout: Duration,
    /// Limit on the resident memory of a process tree in bytes, for maps and for reduces.
    pub(crate) memory: (Option<u64>, Option<u64>),
    /// Debug script to run after a map program fails.
    pub(crate) map_debug: Option<CommandLine>,
    /// Debug script to run after a reduce program fails.
    pub(crate) reduce_debug: Option<CommandLine>,
}

impl Streaming {
    /// The commands of the mapper, the combiner and the reducer.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &CommandLine> {
        [&self.mapper, &self.combiner, &self.reducer].into_iter().flatten()
    }

    /// The separator that a record of `encoding` keeps before its value, if it reaches the final output
    /// through no further program. So the output can tell an empty value from none.
    pub(crate) fn kept_separator(&self, encoding: Encoding) -> Option<&str> {
        (self.keeps_lines && encoding == Encoding::Text).then_some(&self.output)
    }

    /// As [`Self::kept_separator`], for the records of the mapper and the combiner.
    pub(crate) fn kept_map_separator(&self) -> Option<&str> {
        self.kept_separator(self.encodings.map_output).filter(|_| self.reducer.is_none())
    }

    /// Checks that each shipped file gets its own entry in the working directory. Any other name
    /// would let a job write elsewhere on the worker.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let mut names = BTreeSet::new();
        for ShippedFile { name, .. } in &self.files {
            let bytes = fs::path::unescape(name);
            let reason = if matches!(&*bytes, b"" | b"." | b"..") || bytes.contains(&b'/') {
                "is not a file name"
            } else if !names.insert(bytes) {
                "is used twice"
            } else {
                continue;
            };
            return Err(Error::Spec(format!(
                "the name {name:?} of a shipped file {reason}; choose another with PATH#NAME"
            )));
        }
        Ok(())
    }
}

impl Default for Streaming {
    fn default() -> Self {
        let tab = || "\t".to_owned();
        Self {
            mapper: None,
            combiner: None,
            reducer: None,
            environment: BTreeMap::new(),
            files: Vec::new(),
            encodings: Encodings::default(),
            map_output: Format::default(),
            reduce_output: Format::default(),
            map_input: tab(),
            reduce_input: tab(),
            output: tab(),
            key_value: None,
            with_offset: false,
            omits_key: false,
            input_class: InputClass::default(),
            keeps_lines: true,
            exit_counts: true,
            timeout: default_timeout(),
            memory: (None, None),
            map_debug: None,
            reduce_debug: None,
        }
    }
}
