//! Parses a Hadoop Streaming command line (`-input`, `-output`, `-mapper`, `-D`, `-files` and so
//! on) into a job spec. Paths stay as typed; the caller maps them into the file system.

mod arguments;
mod formats;
mod programs;
mod shipping;
mod shuffle;
mod words;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    spec::{JobSpec, Program},
    streaming::{InputClass, ShippedFile, lines::Format, properties},
};
use crate::{data::input::record::RecordFormat, error::Error};
pub use arguments::USAGE;
use arguments::usage;
use programs::default_name;
use shipping::{IsFile, ship_all};

const MIB: u64 = 1 << 20;
/// Whether the mapper reads only the value of each record.
const IGNORE_KEY: &str = "stream.map.input.ignoreKey";

/// A file or archive that the command line asks to ship with the job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileToShip {
    /// Path on the submitter's host, or a URI.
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
    /// Also print the counters.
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
    io: Option<String>,
    environment: BTreeMap<String, String>,
    properties: BTreeMap<String, String>,
    give: Vec<FileToShip>,
    local: bool,
    cluster: Option<String>,
    volume: Option<String>,
    page: Option<String>,
    json: bool,
    verbose: bool,
    lazy: bool,
    all_files: bool,
    map_debug: Option<String>,
    reduce_debug: Option<String>,
    /// Names of the properties that the parser has looked up.
    looked_up: RefCell<BTreeSet<String>>,
}

/// Prefixes of Hadoop's own properties. All other properties belong to the user's programs.
const HADOOP_PREFIXES: [&str; 8] =
    ["mapreduce.", "mapred.", "stream.", "dfs.", "fs.", "io.", "yarn.", "ipc."];

/// Parses a streaming command line. The job ships the scripts that its commands run, as in
/// `python3 map.py`. `is_file` tells whether a path is a regular file that the submitter can read.
///
/// # Errors
/// [`Error::Spec`] with the problem and the usage text.
pub fn parse(arguments: &[String], is_file: IsFile<'_>) -> Result<Options, Error> {
    RawOptions::parse(arguments)?.expand_properties()?.options(is_file)
}

impl RawOptions {
    /// The value of a property, under any of its names.
    fn get(&self, name: &str) -> Option<&str> {
        self.looked_up.borrow_mut().extend(properties::names(name).into_iter().map(str::to_owned));
        properties::get(&self.properties, name)
    }

    /// Replaces the references among the properties. Workers replace those to a task's properties.
    fn expand_properties(mut self) -> Result<Self, Error> {
        let mut known = self.properties.clone();
        if let Ok(user) = std::env::var("USER").or_else(|_| std::env::var("LOGNAME")) {
            known.entry("user.name".to_owned()).or_insert(user);
        }
        for (name, value) in &mut self.properties {
            *value = properties::expand(&known, name).ok_or_else(|| {
                Error::Spec(format!("{name}={value} has circular or too many ${{...}} references"))
            })?;
        }
        Ok(self)
    }

    /// Hadoop properties that were set but never looked up.
    fn ignored(&self) -> Vec<String> {
        let looked_up = self.looked_up.borrow();
        let is_hadoop =
            |name: &&String| HADOOP_PREFIXES.iter().any(|begin| name.starts_with(begin));
        let names = self.properties.keys().filter(is_hadoop);
        names.filter(|name| !looked_up.contains(*name)).cloned().collect()
    }

    fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Error> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let bad = || usage(format_args!("{name}={text} is not a valid number"));
        text.trim().parse().map(Some).map_err(|_| bad())
    }

    /// Reads a size in bytes. A number counts in `unit` bytes, unless it ends in one of Hadoop's
    /// binary prefixes, as in `128m`.
    fn size(&self, name: &str, unit: u64) -> Result<Option<u64>, Error> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let lower = text.trim().to_ascii_lowercase();
        let mut prefixes = "kmgtpe".chars().zip(1..);
        let prefixed = prefixes
            .find_map(|(prefix, power)| Some((lower.strip_suffix(prefix)?, 1 << (10 * power))));
        let (number, unit) = prefixed.unwrap_or((&lower, unit));
        let bytes = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
        let bad =
            || usage(format_args!("{name}={text} is not a valid number or size, such as 128m"));
        bytes.map(Some).ok_or_else(bad)
    }

    fn flag(&self, name: &str, default: bool) -> Result<bool, Error> {
        let Some(text) = self.get(name) else { return Ok(default) };
        let bad = |_| Error::Spec(format!("{name}={text}: expected true or false"));
        text.trim().to_ascii_lowercase().parse().map_err(bad)
    }

    fn records(&self) -> Result<(RecordFormat, Option<Format>), Error> {
        let format = self.input_format.as_deref().unwrap_or("TextInputFormat");
        let delimiter = self.get("textinputformat.record.delimiter");
        let lines = match delimiter {
            None => RecordFormat::Lines,
            Some("") => return Err(usage("textinputformat.record.delimiter is empty")),
            Some(text) => RecordFormat::Delimited(unescape(text)),
        };
        match format.rsplit('.').next().unwrap_or(format) {
            "TextInputFormat" | "StreamInputFormat" | "CombineTextInputFormat" => Ok((lines, None)),
            _ if self.input_class() == InputClass::Csv => Ok((lines, None)),
            "KeyValueTextInputFormat" => {
                let name = "mapreduce.input.keyvaluelinerecordreader.key.value.separator";
                let separator = self.get(name).unwrap_or("\t").to_owned();
                Ok((lines, Some(Format { separator, fields: 1 })))
            }
            "FixedLengthInputFormat" => {
                let name = "fixedlengthinputformat.record.length";
                let length = self.number(name)?;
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

    fn reduces(&self) -> Result<u32, Error> {
        if self.reducer.as_deref() == Some("NONE") {
            return Ok(0);
        }
        match &self.reduces {
            Some(text) => text
                .parse()
                .map_err(|_| usage(format_args!("-numReduceTasks {text} is not a valid number"))),
            None => Ok(self.number("mapreduce.job.reduces")?.unwrap_or(1)),
        }
    }

    fn split_bytes(&self) -> Result<u64, Error> {
        let min = "mapreduce.input.fileinputformat.split.minsize";
        let max = "mapreduce.input.fileinputformat.split.maxsize";
        let (min, max) = (self.size(min, 1)?, self.size(max, 1)?);
        let block = self.size("dfs.blocksize", 1)?.unwrap_or(32 << 20);
        Ok(max.unwrap_or(u64::MAX).min(block).max(min.unwrap_or(1)).max(1))
    }

    /// The limits on skipped records per split and skipped key groups per partition.
    fn skip(&self) -> Result<(u32, u32), Error> {
        let max = |name: &str| {
            Ok::<_, Error>(self.number::<u64>(name)?.unwrap_or(0).min(1_000_000) as u32)
        };
        Ok((max("mapreduce.map.skip.maxrecords")?, max("mapreduce.reduce.skip.maxgroups")?))
    }

    /// Converts the slow-start fraction to a percentage.
    fn early_percent(&self) -> Result<u32, Error> {
        let name = "mapreduce.job.reduce.slowstart.completedmaps";
        let Some(text) = self.get(name) else { return Ok(JobSpec::default().early_percent) };
        let part = text.parse::<f64>().ok().filter(|part| (0.0..=1.0).contains(part));
        let percent = part.map(|part| (part * 100.0).ceil() as u32);
        percent.ok_or_else(|| usage(format_args!("{name}={text} must be between 0 and 1")))
    }

    fn weight(&self) -> Result<u32, Error> {
        match self.get("mapreduce.job.priority") {
            None => Ok(crate::protocol::spec::weight("NORMAL").unwrap_or(4)),
            Some(text) => crate::protocol::spec::weight(text)
                .ok_or_else(|| usage(format_args!("unknown priority {text}"))),
        }
    }

    fn backups(&self) -> Result<(bool, bool), Error> {
        let allowed = |kind: &str| {
            let name = format!("mapreduce.{kind}.speculative");
            self.flag(&name, true)
        };
        Ok((allowed("map")?, allowed("reduce")?))
    }

    fn attempts(&self) -> Result<(u32, u32), Error> {
        let of = |kind: &str| {
            let name = format!("mapreduce.{kind}.maxattempts");
            Ok::<_, Error>(self.number::<u32>(&name)?.unwrap_or(4).max(1))
        };
        Ok((of("map")?, of("reduce")?))
    }

    fn options(self, is_file: IsFile<'_>) -> Result<Options, Error> {
        let output = self.output.clone().ok_or_else(|| usage("-output is missing"))?;
        if self.inputs.is_empty() {
            return Err(usage("-input is missing"));
        }
        match self.output_format.as_deref().map(|class| class.rsplit('.').next().unwrap_or(class)) {
            None | Some("TextOutputFormat") => {}
            Some(other) => return Err(usage(format_args!("unsupported output format {other}"))),
        }
        let (records, key_value) = self.records()?;
        let sort = self.size("mapreduce.task.io.sort.mb", MIB)?;
        let nested = "mapreduce.input.fileinputformat.input.dir.recursive";
        let mut programs = self.programs(key_value)?;
        let name =
            self.get("mapreduce.job.name").map_or_else(|| default_name(&programs), str::to_owned);
        let mut give = self.give.clone();
        ship_all(&mut programs, &mut give, is_file);
        let (skip, skip_groups) = self.skip()?;
        let encodings = programs.encodings;
        let spec = JobSpec {
            name,
            program: Program::Streaming(Box::new(programs)),
            inputs: self.inputs.clone(),
            output,
            reduces: self.reduces()?,
            records,
            shuffle: Some(self.shuffle(encodings.map_output)?),
            split_bytes: self.split_bytes()?,
            // By default each task reads one file, because the file name is in its environment.
            together: self.input_class() == InputClass::CombineText,
            hidden: self.all_files,
            nested: self.flag(nested, false)?,
            attempts: self.attempts()?,
            skip,
            skip_groups,
            early_percent: self.early_percent()?,
            backups: self.backups()?,
            lazy: self.lazy,
            weight: self.weight()?,
            sort_bytes: sort.unwrap_or(0),
            properties: self.properties.clone(),
            ..JobSpec::default()
        };
        let spec = self.apply_formats(spec)?;
        let page = self.page.as_deref().map(str::parse).transpose();
        let page = page.map_err(|_| usage("--page needs a port number"))?;
        let ignored = self.ignored();
        let Self { local, cluster, volume, json, verbose, .. } = self;
        let spec = volume.iter().fold(spec, |spec, name| spec.with_volume(name));
        Ok(Options { spec, give, local, cluster, page, json, verbose, ignored })
    }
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
