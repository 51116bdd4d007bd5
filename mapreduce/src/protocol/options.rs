//! Parses a Hadoop Streaming command line (`-input`, `-output`, `-mapper`, `-D`, `-files` and so
//! on) into a job spec. Paths stay as typed; the caller maps them into the file system.

mod formats;
mod words;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    spec::{JobSpec, Program, Shuffle},
    streaming::{ShippedFile, Streaming, lines::Format},
};
use crate::{
    data::{
        input::{glob::split_outside_braces, record::RecordFormat},
        shuffle::{fields::Fields, order::Partitioner},
    },
    error::Error,
};

/// A file or archive that the command line asks to ship with the job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileToShip {
    /// Path on the submitter's host.
    pub path: String,
    /// Name in the tasks' working directory.
    pub name: String,
    /// Whether to unpack the file.
    pub archive: bool,
}

/// A parsed streaming command line.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// The job spec, with input and output paths as typed.
    pub spec: JobSpec,
    /// Files to ship with the job.
    pub give: Vec<FileToShip>,
    /// Run on local paths without a cluster.
    pub local: bool,
    /// The value of `--cluster`.
    pub cluster: Option<String>,
    /// Print JSON.
    pub json: bool,
    /// Port of the status page.
    pub page: Option<u16>,
    /// Print more details.
    pub verbose: bool,
    /// Hadoop properties that were set but have no effect.
    pub ignored: Vec<String>,
}

impl Options {
    /// Completes the spec with the resolved input, output and shipped file paths.
    #[must_use]
    pub fn into_spec(
        self,
        inputs: Vec<String>,
        output: String,
        files: Vec<ShippedFile>,
    ) -> JobSpec {
        let mut spec = JobSpec { inputs, output, ..self.spec };
        if let Program::Streaming(programs) = &mut spec.program {
            programs.files = files;
        }
        spec
    }
}

/// The raw option values.
#[derive(Default)]
struct RawOptions {
    inputs: Vec<String>,
    output: Option<String>,
    mapper: Option<String>,
    combiner: Option<String>,
    reducer: Option<String>,
    partitioner: Option<String>,
    input_format: Option<String>,
    output_format: Option<String>,
    reduces: Option<String>,
    environment: BTreeMap<String, String>,
    properties: BTreeMap<String, String>,
    give: Vec<FileToShip>,
    local: bool,
    cluster: Option<String>,
    page: Option<String>,
    json: bool,
    verbose: bool,
    lazy: bool,
    map_debug: Option<String>,
    reduce_debug: Option<String>,
    /// Names of the properties that the parser has looked up.
    looked_up: RefCell<BTreeSet<String>>,
}

/// Prefixes of Hadoop's own properties. All other properties belong to the user's programs.
const HADOOP_PREFIXES: [&str; 8] =
    ["mapreduce.", "mapred.", "stream.", "dfs.", "fs.", "io.", "yarn.", "ipc."];

/// The usage text, appended to parse errors.
const USAGE: &str = "\
usage: plumeria mr streaming [generic options] -input PATH -output DIR -mapper CMD [options]

  -input PATH           file, directory or pattern; may be repeated
  -output DIR           output directory; must not exist
  -mapper CMD           reads lines and writes key<TAB>value lines (default: pass through)
  -reducer CMD|NONE     reads the sorted lines; NONE skips the reduce phase; `aggregate` uses
                        Hadoop's aggregators, for keys such as LongValueSum:NAME
  -combiner CMD         runs on each map's sorted output
  -partitioner CLASS    HashPartitioner or KeyFieldBasedPartitioner
  -numReduceTasks N     number of output parts (default 1)
  -inputformat CLASS    TextInputFormat, KeyValueTextInputFormat, FixedLengthInputFormat, WholeFileInputFormat
  -outputformat CLASS   TextOutputFormat
  -cmdenv NAME=VALUE    set an environment variable for the programs
  -file PATH            ship a file to the tasks' working directory
  -lazyOutput           omit empty output parts
  -mapdebug CMD         runs after a failed map with four file arguments: stdout (empty), stderr,
                        syslog (empty) and job properties; its output is added to the error
  -reducedebug CMD      like -mapdebug, for reduces
  -verbose              print more details
generic options
  -D NAME=VALUE         set a property; see docs/guide/hadoop-streaming.md
  -files A,B#NAME       like -file, for a comma-separated list
  -archives A,B#NAME    ship tar, zip or jar archives and unpack them into directories
Plumeria options
  --local               run on local paths, without a cluster
  --cluster CLUSTER     the cluster to use, if the paths do not identify it
  --page PORT           serve a status page on localhost
  --json                print the result as JSON";

fn usage(text: impl std::fmt::Display) -> Error {
    Error::Spec(format!("{text}\n{USAGE}"))
}

/// Parses a streaming command line.
///
/// # Errors
/// [`Error::Spec`] with the problem and the usage text.
pub fn parse(arguments: &[String]) -> Result<Options, Error> {
    let mut raw = RawOptions::default();
    let mut rest = arguments.iter();
    while let Some(option) = rest.next() {
        // `-Dname=value` is equivalent to `-D name=value`.
        if let Some(property) = option.strip_prefix("-D").filter(|rest| !rest.is_empty()) {
            raw.property(property)?;
            continue;
        }
        match option.as_str() {
            "--local" => raw.local = true,
            "--json" => raw.json = true,
            "-verbose" => raw.verbose = true,
            "-lazyOutput" => raw.lazy = true,
            _ => {
                let value =
                    rest.next().ok_or_else(|| usage(format_args!("{option} needs a value")));
                raw.take(option, value)?;
            }
        }
    }
    raw.options()
}

impl RawOptions {
    fn take(&mut self, option: &str, value: Result<&String, Error>) -> Result<(), Error> {
        let once = match option {
            "-input" => {
                let parts = split_outside_braces(value?);
                self.inputs.extend(parts.into_iter().map(str::to_owned));
                return Ok(());
            }
            "-cmdenv" => {
                let value = value?;
                let pair = value.split_once('=');
                let (name, value) = pair
                    .ok_or_else(|| usage(format_args!("-cmdenv {value}: expected NAME=VALUE")))?;
                self.environment.insert(name.to_owned(), value.to_owned());
                return Ok(());
            }
            "-D" => return self.property(value?),
            "-file" => {
                self.ship(value?, false);
                return Ok(());
            }
            "-files" | "-archives" | "-cacheFile" | "-cacheArchive" => {
                let archive = option == "-archives" || option == "-cacheArchive";
                value?.split(',').for_each(|path| self.ship(path, archive));
                return Ok(());
            }
            "-output" => &mut self.output,
            "-mapper" => &mut self.mapper,
            "-combiner" => &mut self.combiner,
            "-reducer" => &mut self.reducer,
            "-partitioner" => &mut self.partitioner,
            "-mapdebug" => &mut self.map_debug,
            "-reducedebug" => &mut self.reduce_debug,
            "-inputformat" => &mut self.input_format,
            "-outputformat" => &mut self.output_format,
            "-numReduceTasks" | "-numreducetasks" => &mut self.reduces,
            "--cluster" => &mut self.cluster,
            "--page" => &mut self.page,
            _ => return Err(usage(format_args!("unknown streaming option {option}"))),
        };
        let value = value?;
        if once.replace(value.clone()).is_some() {
            return Err(usage(format_args!("{option} is given twice")));
        }
        Ok(())
    }

    fn property(&mut self, text: &str) -> Result<(), Error> {
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| usage(format_args!("-D {text}: expected NAME=VALUE")))?;
        self.properties.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    fn ship(&mut self, path: &str, archive: bool) {
        let (path, name) = path.split_once('#').unwrap_or((path, ""));
        let last = path.trim_end_matches('/').rsplit('/').next().unwrap_or(path);
        let name = if name.is_empty() { last } else { name };
        self.give.push(FileToShip { path: path.to_owned(), name: name.to_owned(), archive });
    }

    /// The value of the first property in `names` that is set. List current names before deprecated
    /// ones.
    fn get(&self, names: &[&str]) -> Option<&str> {
        self.looked_up.borrow_mut().extend(names.iter().map(|name| (*name).to_owned()));
        names.iter().find_map(|name| self.properties.get(*name)).map(String::as_str)
    }

    /// Hadoop properties that were set but never looked up.
    fn ignored(&self) -> Vec<String> {
        let looked_up = self.looked_up.borrow();
        let is_hadoop =
            |name: &&String| HADOOP_PREFIXES.iter().any(|begin| name.starts_with(begin));
        let names = self.properties.keys().filter(is_hadoop);
        names.filter(|name| !looked_up.contains(*name)).cloned().collect()
    }

    fn number<T: std::str::FromStr>(&self, names: &[&str]) -> Result<Option<T>, Error> {
        let Some(text) = self.get(names) else { return Ok(None) };
        let bad = || usage(format_args!("{}={text} is not a valid number", names[0]));
        text.trim().parse().map(Some).map_err(|_| bad())
    }

    /// Reads a boolean. As in Hadoop, an invalid value gives the default.
    fn flag(&self, names: &[&str], default: bool) -> bool {
        let text = self.get(names).unwrap_or_default().trim().to_ascii_lowercase();
        text.parse().unwrap_or(default)
    }

    /// Reads a size in MiB and returns bytes. Hadoop's -1 means no limit.
    fn memory(&self, names: &[&str]) -> Result<Option<u64>, Error> {
        let megabytes = self.number::<i64>(names)?.and_then(|size| u64::try_from(size).ok());
        Ok(megabytes.filter(|size| *size > 0).map(|size| size << 20))
    }

    fn command(&self, text: Option<&str>) -> Result<Option<Vec<String>>, Error> {
        let Some(text) = text else { return Ok(None) };
        // Hadoop's identity classes, in any package.
        if matches!(text.rsplit('.').next(), Some("IdentityMapper" | "IdentityReducer")) {
            return Ok(None);
        }
        if self.flag(&["plumeria.shell"], false) {
            return Ok(Some(vec!["sh".to_owned(), "-c".to_owned(), text.to_owned()]));
        }
        let words =
            words::split(text).ok_or_else(|| usage(format_args!("unclosed quote in {text:?}")))?;
        if words.is_empty() {
            return Err(usage("a command is empty"));
        }
        if words.iter().any(|word| word == "|") {
            return Err(usage(format_args!(
                "the pipe in {text:?} needs a shell; set -D plumeria.shell=true or use a script"
            )));
        }
        Ok(Some(words))
    }

    fn records(&self) -> Result<(RecordFormat, Option<Format>), Error> {
        let format = self.input_format.as_deref().unwrap_or("TextInputFormat");
        let delimiter = self.get(&["textinputformat.record.delimiter"]);
        let lines = match delimiter {
            None => RecordFormat::Lines,
            Some("") => return Err(usage("textinputformat.record.delimiter is empty")),
            Some(text) => RecordFormat::Delimited(unescape(text)),
        };
        match format.rsplit('.').next().unwrap_or(format) {
            "TextInputFormat" | "StreamInputFormat" => Ok((lines, None)),
            "KeyValueTextInputFormat" => {
                let names = [
                    "mapreduce.input.keyvaluelinerecordreader.key.value.separator",
                    "key.value.separator.in.input.line",
                ];
                let separator = self.get(&names).unwrap_or("\t").to_owned();
                Ok((lines, Some(Format { separator, fields: 1 })))
            }
            "FixedLengthInputFormat" => {
                let name = "fixedlengthinputformat.record.length";
                let length = self.number(&[name])?;
                let length = length.filter(|length| *length > 0);
                let length = length.ok_or_else(|| {
                    usage(format_args!("FixedLengthInputFormat needs -D {name}=BYTES"))
                })?;
                Ok((RecordFormat::Fixed(length), None))
            }
            "NLineInputFormat" => Ok((RecordFormat::Lines, None)),
            "WholeFileInputFormat" => Ok((RecordFormat::Whole, None)),
            _ => Err(usage(format_args!("unsupported input format {format}"))),
        }
    }

    fn shuffle(&self) -> Result<Shuffle, Error> {
        let mut shuffle = Shuffle::hadoop();
        let separator = self
            .get(&["mapreduce.map.output.key.field.separator", "map.output.key.field.separator"])
            .unwrap_or("\t");
        let comparator = self.get(&[
            "mapreduce.job.output.key.comparator.class",
            "mapred.output.key.comparator.class",
        ]);
        match comparator.map(|class| class.rsplit('.').next().unwrap_or(class)) {
            None | Some("Comparator" | "Text$Comparator") => {}
            Some("KeyFieldBasedComparator") => {
                let options = self.get(&[
                    "mapreduce.partition.keycomparator.options",
                    "mapred.text.key.comparator.options",
                ]);
                shuffle.sort_by(Fields::parse(options.unwrap_or_default(), separator)?);
            }
            Some(other) => return Err(usage(format_args!("unsupported comparator {other}"))),
        }
        let class = self
            .partitioner
            .as_deref()
            .or_else(|| self.get(&["mapreduce.job.partitioner.class", "mapred.partitioner.class"]));
        match class.map(|class| class.rsplit('.').next().unwrap_or(class)) {
            None | Some("HashPartitioner") => {}
            Some("KeyFieldBasedPartitioner") => {
                let options = self.get(&[
                    "mapreduce.partition.keypartitioner.options",
                    "mapred.text.key.partitioner.options",
                ]);
                let count = self.number::<usize>(&["num.key.fields.for.partition"])?;
                match (options, count) {
                    (Some(options), _) => shuffle.partition_by(Fields::parse(options, separator)?),
                    (None, Some(count)) => shuffle.partition_by(Fields::first(count, separator)?),
                    (None, None) => shuffle.partitioner = Partitioner::Hadoop,
                }
            }
            Some(other) => {
                return Err(usage(format_args!(
                    "unsupported partitioner {other}; use HashPartitioner or \
                     KeyFieldBasedPartitioner"
                )));
            }
        }
        Ok(shuffle)
    }

    fn format(&self, side: &str) -> Result<Format, Error> {
        let separator = self.get(&[&format!("stream.{side}.output.field.separator")]);
        let fields = self.number(&[&format!("stream.num.{side}.output.key.fields")])?.unwrap_or(1);
        let separator = separator.unwrap_or("\t").to_owned();
        if separator.is_empty() {
            return Err(usage(format_args!("stream.{side}.output.field.separator is empty")));
        }
        Ok(Format { separator, fields })
    }

    fn reduces(&self) -> Result<u32, Error> {
        if self.reducer.as_deref() == Some("NONE") {
            return Ok(0);
        }
        match &self.reduces {
            Some(text) => text
                .parse()
                .map_err(|_| usage(format_args!("-numReduceTasks {text} is not a valid number"))),
            None => {
                Ok(self.number(&["mapreduce.job.reduces", "mapred.reduce.tasks"])?.unwrap_or(1))
            }
        }
    }

    fn split_bytes(&self) -> Result<u64, Error> {
        let min = self
            .number(&["mapreduce.input.fileinputformat.split.minsize", "mapred.min.split.size"])?;
        let max = self
            .number(&["mapreduce.input.fileinputformat.split.maxsize", "mapred.max.split.size"])?;
        let block = self.number(&["dfs.blocksize"])?.unwrap_or(32 << 20);
        Ok(max.unwrap_or(u64::MAX).min(block).max(min.unwrap_or(1)).max(1))
    }

    /// The limits on skipped records per split and skipped key groups per partition.
    fn skip(&self) -> Result<(u32, u32), Error> {
        let max = |names: [&str; 2]| {
            Ok::<_, Error>(self.number::<u64>(&names)?.unwrap_or(0).min(1_000_000) as u32)
        };
        Ok((
            max(["mapreduce.map.skip.maxrecords", "mapred.skip.map.max.skip.records"])?,
            max(["mapreduce.reduce.skip.maxgroups", "mapred.skip.reduce.max.skip.groups"])?,
        ))
    }

    /// Converts the slow-start fraction to a percentage.
    fn early_percent(&self) -> Result<u32, Error> {
        let names = [
            "mapreduce.job.reduce.slowstart.completedmaps",
            "mapred.reduce.slowstart.completed.maps",
        ];
        let Some(text) = self.get(&names) else { return Ok(JobSpec::default().early_percent) };
        let part = text.parse::<f64>().ok().filter(|part| (0.0..=1.0).contains(part));
        let percent = part.map(|part| (part * 100.0).ceil() as u32);
        percent.ok_or_else(|| usage(format_args!("{}={text} must be between 0 and 1", names[0])))
    }

    fn weight(&self) -> Result<u32, Error> {
        match self.get(&["mapreduce.job.priority", "mapred.job.priority"]) {
            None => Ok(crate::protocol::spec::weight("NORMAL").unwrap_or(4)),
            Some(text) => crate::protocol::spec::weight(text)
                .ok_or_else(|| usage(format_args!("unknown priority {text}"))),
        }
    }

    /// The debug script for tasks of `kind` (`map` or `reduce`).
    fn debug(&self, raw: Option<&str>, kind: &str) -> Result<Option<Vec<String>>, Error> {
        let new = format!("mapreduce.{kind}.debug.script");
        let old = format!("mapred.{kind}.task.debug.script");
        self.command(raw.or_else(|| self.get(&[&new, &old])))
    }

    fn backups(&self) -> (bool, bool) {
        let allowed = |kind: &str| {
            let new = format!("mapreduce.{kind}.speculative");
            let old = format!("mapred.{kind}.tasks.speculative.execution");
            self.flag(&[&new, &old], true)
        };
        (allowed("map"), allowed("reduce"))
    }

    fn attempts(&self) -> Result<(u32, u32), Error> {
        let of = |kind: &str| {
            let new = format!("mapreduce.{kind}.maxattempts");
            let old = format!("mapred.{kind}.max.attempts");
            Ok::<_, Error>(self.number::<u32>(&[&new, &old])?.unwrap_or(4).max(1))
        };
        Ok((of("map")?, of("reduce")?))
    }

    fn programs(&self, key_value: Option<Format>) -> Result<Streaming, Error> {
        let separator = |name: &str| self.get(&[name]).unwrap_or("\t").to_owned();
        let reducer = self.reducer.as_deref().filter(|reducer| *reducer != "NONE");
        let timeout = self.number(&["mapreduce.task.timeout", "mapred.task.timeout"])?;
        Ok(Streaming {
            mapper: self.command(self.mapper.as_deref())?,
            combiner: self.command(self.combiner.as_deref())?,
            reducer: self.command(reducer)?,
            environment: self.environment.clone(),
            files: Vec::new(),
            map_output: self.format("map")?,
            reduce_output: self.format("reduce")?,
            map_input: separator("stream.map.input.field.separator"),
            reduce_input: separator("stream.reduce.input.field.separator"),
            output: self
                .get(&[
                    "mapreduce.output.textoutputformat.separator",
                    "mapred.textoutputformat.separator",
                ])
                .unwrap_or("\t")
                .to_owned(),
            key_value,
            with_offset: !self.flag(&["stream.map.input.ignoreKey"], true),
            exit_counts: self.flag(&["stream.non.zero.exit.is.failure"], true),
            timeout: Duration::from_millis(timeout.unwrap_or(600_000)),
            memory: (
                self.memory(&["mapreduce.map.memory.mb", "mapred.job.map.memory.mb"])?,
                self.memory(&["mapreduce.reduce.memory.mb", "mapred.job.reduce.memory.mb"])?,
            ),
            map_debug: self.debug(self.map_debug.as_deref(), "map")?,
            reduce_debug: self.debug(self.reduce_debug.as_deref(), "reduce")?,
        })
    }

    fn options(self) -> Result<Options, Error> {
        let output = self.output.clone().ok_or_else(|| usage("-output is missing"))?;
        if self.inputs.is_empty() {
            return Err(usage("-input is missing"));
        }
        match self.output_format.as_deref().map(|class| class.rsplit('.').next().unwrap_or(class)) {
            None | Some("TextOutputFormat") => {}
            Some(other) => return Err(usage(format_args!("unsupported output format {other}"))),
        }
        let (records, key_value) = self.records()?;
        let name = self.get(&["mapreduce.job.name", "mapred.job.name"]).unwrap_or("streaming");
        let sort = self.number::<u64>(&["mapreduce.task.io.sort.mb", "io.sort.mb"])?;
        let nested =
            ["mapreduce.input.fileinputformat.input.dir.recursive", "mapred.input.dir.recursive"];
        let mut programs = self.programs(key_value)?;
        let mut give = self.give.clone();
        let Streaming { mapper, combiner, reducer, map_debug, reduce_debug, .. } = &mut programs;
        for command in [mapper, combiner, reducer, map_debug, reduce_debug] {
            ship_program(command, &mut give);
        }
        let (skip, skip_groups) = self.skip()?;
        let spec = JobSpec {
            name: name.to_owned(),
            program: Program::Streaming(Box::new(programs)),
            inputs: self.inputs.clone(),
            output,
            reduces: self.reduces()?,
            records,
            shuffle: Some(self.shuffle()?),
            split_bytes: self.split_bytes()?,
            // Each task reads one file, because the file name is in its environment.
            together: false,
            hidden: false,
            nested: self.flag(&nested, false),
            attempts: self.attempts()?,
            skip,
            skip_groups,
            early_percent: self.early_percent()?,
            backups: self.backups(),
            lazy: self.lazy,
            weight: self.weight()?,
            sort_bytes: sort.unwrap_or(0) << 20,
            properties: self.properties.clone(),
            ..JobSpec::default()
        };
        let spec = self.apply_formats(spec)?;
        let page = self.page.as_deref().map(str::parse).transpose();
        let page = page.map_err(|_| usage("--page needs a port number"))?;
        let ignored = self.ignored();
        let Self { local, cluster, json, verbose, .. } = self;
        Ok(Options { spec, give, local, cluster, page, json, verbose, ignored })
    }
}

/// Ships a program that is named by a relative path, and rewrites the command to run the shipped
/// copy. Does nothing if the program is inside a shipped file, such as an archive.
fn ship_program(command: &mut Option<Vec<String>>, give: &mut Vec<FileToShip>) {
    let Some(program) = command.as_mut().and_then(|words| words.first_mut()) else { return };
    let first = program.trim_start_matches("./").split('/').next();
    let is_shipped = give.iter().any(|file| Some(file.name.as_str()) == first);
    if program.starts_with('/') || !program.contains('/') || is_shipped {
        return;
    }
    let name = program.rsplit('/').next().unwrap_or(program).to_owned();
    if !give.iter().any(|file| file.name == name) {
        give.push(FileToShip { path: program.clone(), name: name.clone(), archive: false });
    }
    *program = format!("./{name}");
}

/// Decodes `\n`, `\t`, `\r`, `\0` and `\\` in a delimiter.
fn unescape(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match (byte, rest.clone().next()) {
            (b'\\', Some(b'n')) => b'\n',
            (b'\\', Some(b't')) => b'\t',
            (b'\\', Some(b'r')) => b'\r',
            (b'\\', Some(b'0')) => 0,
            (b'\\', Some(b'\\')) => b'\\',
            _ => {
                bytes.push(byte);
                continue;
            }
        });
        rest.next();
    }
    bytes
}
