//! Sorts the words of a streaming command line into options, without interpreting their values.

use std::{collections::BTreeMap, fmt::Display};

use super::{FileToShip, RawOptions};
use crate::{data::input::glob::split_outside_braces, error::Error};

/// The options of a streaming command line, as text for users.
pub const USAGE: &str = "\
usage: plumeria mr streaming [generic options] -input PATH... -output DIR -mapper CMD [options]

  -input PATH...        files, directories or patterns; may be repeated
  -output DIR           output directory; must not exist
  -mapper CMD           reads lines and writes key<TAB>value lines (default: pass through)
  -reducer CMD|NONE     reads the sorted lines; NONE skips the reduce phase; `aggregate` uses
                        Hadoop's aggregators, for keys such as LongValueSum:NAME
  -combiner CMD         runs on each map's sorted output
  -partitioner CLASS    HashPartitioner or KeyFieldBasedPartitioner
  -numReduceTasks N     number of output parts (default 1)
  -inputformat CLASS    TextInputFormat, KeyValueTextInputFormat, NLineInputFormat,
                        FixedLengthInputFormat or WholeFileInputFormat; CsvInputFormat gives
                        each mapper the header and whole rows; CombineTextInputFormat lets
                        small files share a task
  -outputformat CLASS   TextOutputFormat
  -io ENCODING          text, typedbytes or rawbytes: how the programs read and write records
  -cmdenv NAME=VALUE    set an environment variable for the programs
  -file PATH...         ship files or directories to the tasks' working directory
  -jobconf NAME=VALUE   like -D, which it overrides
  -lazyOutput           omit empty output parts
  -mapdebug CMD         runs after a failed map with four file arguments: stdout (empty), stderr,
                        syslog (empty) and job properties; its output is added to the error
  -reducedebug CMD      like -mapdebug, for reduces
  -verbose              also print the counters
generic options
  -D NAME=VALUE         set a property; see docs/guide/hadoop-streaming.md
  -D plumeria.shell=true
                        use a shell even for commands without | ; > or another operator
  -files A,B#NAME       like -file, for a comma-separated list of paths, file: and hdfs: URIs
  -archives A,B#NAME    ship tar, zip or jar archives and unpack them into directories
Plumeria options
  --local               run on local paths, without a cluster
  --cluster CLUSTER     the cluster to use, if the paths do not identify it
  --volume NAME         the volume, whose paths then need no mount
  --all-files           also read dot files, and bookkeeping files such as _SUCCESS
  --page PORT           serve a status page on localhost
  --json                print the result as JSON";

/// An error that is followed by the usage text.
pub(super) fn usage(text: impl Display) -> Error {
    Error::Spec(format!("{text}\n{USAGE}"))
}

/// What to do instead, if `option` is one of Hadoop's that has no equivalent.
fn alternative_to(option: &str) -> Option<&'static str> {
    Some(match option {
        "-conf" | "-additionalconfspec" => "pass each property with -D NAME=VALUE",
        "-fs" | "-dfs" | "-jt" => "the paths select the cluster, or else --cluster or --local does",
        "-libjars" => "ship the jars with -files, and put them on the class path of your command",
        "-inputreader" => "set -D textinputformat.record.delimiter to the text that ends a record",
        "-background" => "append & to the command; a job on a cluster outlives its submitter",
        "-debug" => "use -verbose, or set PLUMERIA_LOG=debug",
        "-tokenCacheFile" => "a secured cluster authenticates with certificates",
        _ => return None,
    })
}

fn assign(
    values: &mut BTreeMap<String, String>,
    option: &str,
    assignment: &str,
) -> Result<(), Error> {
    let invalid = || usage(format_args!("{option} {assignment}: expected NAME=VALUE"));
    let (name, value) = assignment.split_once('=').ok_or_else(invalid)?;
    values.insert(name.to_owned(), value.to_owned());
    Ok(())
}

impl RawOptions {
    pub(super) fn parse(arguments: &[String]) -> Result<Self, Error> {
        let (mut raw, mut overrides) = (Self::default(), BTreeMap::new());
        let mut rest = arguments.iter().map(String::as_str).peekable();
        while let Some(option) = rest.next() {
            if let Some(alternative) = alternative_to(option) {
                return Err(Error::Spec(format!("{option} is not supported: {alternative}")));
            }
            let mut value =
                || rest.next().ok_or_else(|| usage(format_args!("{option} needs a value")));
            match option {
                "--local" => raw.local = true,
                "--all-files" => raw.all_files = true,
                "--json" => raw.json = true,
                "-verbose" => raw.verbose = true,
                "-lazyOutput" => raw.lazy = true,
                "-D" => assign(&mut raw.properties, option, value()?)?,
                _ if option.starts_with("-D") => assign(&mut raw.properties, "-D", &option[2..])?,
                "-jobconf" => assign(&mut overrides, option, value()?)?,
                "-cmdenv" => assign(&mut raw.environment, option, value()?)?,
                "-files" | "-archives" => raw.add_paths(option, value()?),
                // These take all words up to the next option, so that the shell can expand patterns.
                "-input" | "-file" | "-cacheFile" | "-cacheArchive" => {
                    raw.add_paths(option, value()?);
                    while let Some(word) = rest.next_if(|word| !word.starts_with('-')) {
                        raw.add_paths(option, word);
                    }
                }
                _ => {
                    if raw.single_value(option)?.replace(value()?.to_owned()).is_some() {
                        return Err(usage(format_args!("{option} is given twice")));
                    }
                }
            }
        }
        raw.properties.extend(overrides);
        Ok(raw)
    }

    /// The field of an option that may be given once.
    fn single_value(&mut self, option: &str) -> Result<&mut Option<String>, Error> {
        Ok(match option {
            "-output" => &mut self.output,
            "-mapper" => &mut self.mapper,
            "-combiner" => &mut self.combiner,
            "-reducer" => &mut self.reducer,
            "-partitioner" => &mut self.partitioner,
            "-mapdebug" => &mut self.map_debug,
            "-reducedebug" => &mut self.reduce_debug,
            "-inputformat" => &mut self.input_format,
            "-outputformat" => &mut self.output_format,
            "-io" => &mut self.io,
            "-numReduceTasks" | "-numreducetasks" => &mut self.reduces,
            "--cluster" => &mut self.cluster,
            "--volume" => &mut self.volume,
            "--page" => &mut self.page,
            _ if option.starts_with('-') => {
                return Err(usage(format_args!("unknown streaming option {option}")));
            }
            _ => {
                return Err(usage(format_args!(
                    "unexpected argument {option}; a command with arguments needs quotes"
                )));
            }
        })
    }

    fn add_paths(&mut self, option: &str, word: &str) {
        match option {
            "-input" => self.inputs.extend(split_outside_braces(word).into_iter().map(Into::into)),
            "-file" => self.ship(word, false),
            _ => {
                let archive = matches!(option, "-archives" | "-cacheArchive");
                word.split(',').for_each(|path| self.ship(path, archive));
            }
        }
    }

    fn ship(&mut self, path: &str, archive: bool) {
        let (path, name) = path.split_once('#').unwrap_or((path, ""));
        let last = path.trim_end_matches('/').rsplit('/').next().unwrap_or(path);
        let name = match name {
            "" if path.starts_with("file:/") => {
                let decoded: Vec<u8> =
                    percent_encoding::percent_decode(&fs::path::unescape(last)).collect();
                fs::path::escape(&decoded).into_owned()
            }
            "" => last.to_owned(),
            name => name.to_owned(),
        };
        let file = FileToShip { path: path.to_owned(), name, archive };
        if !self.give.contains(&file) {
            self.give.push(file);
        }
    }
}
