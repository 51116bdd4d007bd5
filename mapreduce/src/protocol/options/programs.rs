//! The programs of a streaming job: their commands, encodings, line formats and limits.

use std::time::Duration;

use super::{IGNORE_KEY, MIB, RawOptions, usage, words};
use crate::{
    error::Error,
    protocol::streaming::{
        AGGREGATE, CommandLine, Streaming, TRUNCATE_LIMIT,
        encoding::{Encoding, Encodings},
        lines::Format,
        scripts::{file_name, is_script, shell_text_position},
        shell,
    },
};

/// The property that makes a shell run the commands.
const SHELL: &str = "plumeria.shell";

impl RawOptions {
    /// The shell that the property selects for all commands.
    fn shell(&self) -> Result<Option<&'static str>, Error> {
        if self.get(SHELL).is_some_and(|value| value.trim().eq_ignore_ascii_case("strict")) {
            return Ok(Some("bash"));
        }
        Ok(self.flag(SHELL, false)?.then_some("sh"))
    }

    pub(super) fn programs(&self, key_value: Option<Format>) -> Result<Streaming, Error> {
        let separator = |name: &str| self.get(name).unwrap_or("\t").to_owned();
        let mapper = self.command(self.mapper.as_deref())?;
        let reducer = self.reducer()?;
        let timeout = self.number("mapreduce.task.timeout")?;
        // Workers read the limit from the properties.
        self.number::<i64>(TRUNCATE_LIMIT)?;
        let encodings = self.encodings(mapper.as_ref(), reducer.as_ref())?;
        // The key of a record is its offset, unless the line has one.
        let has_key = key_value.is_some();
        let ignores_key = self.flag(IGNORE_KEY, !has_key && !self.passes_offset())?;
        let reads_text = mapper.is_some() && encodings.map_input == Encoding::Text;
        Ok(Streaming {
            encodings,
            mapper,
            combiner: self.command(self.combiner.as_deref())?,
            reducer,
            environment: self.environment.clone(),
            files: Vec::new(),
            map_output: self.format("map")?,
            reduce_output: self.format("reduce")?,
            map_input: separator("stream.map.input.field.separator"),
            reduce_input: separator("stream.reduce.input.field.separator"),
            output: separator("mapreduce.output.textoutputformat.separator"),
            key_value,
            with_offset: !has_key && !ignores_key,
            omits_key: has_key && ignores_key && reads_text,
            input_class: self.input_class(),
            keeps_lines: true,
            exit_counts: self.flag("stream.non.zero.exit.is.failure", true)?,
            timeout: Duration::from_millis(timeout.unwrap_or(600_000)),
            memory: (self.memory("map")?, self.memory("reduce")?),
            map_debug: self.debug(self.map_debug.as_deref(), "map")?,
            reduce_debug: self.debug(self.reduce_debug.as_deref(), "reduce")?,
        })
    }

    fn reducer(&self) -> Result<Option<CommandLine>, Error> {
        let is_shipped = |name: &str| self.give.iter().any(|file| file.name == name);
        match self.reducer.as_deref() {
            Some("NONE") => Ok(None),
            Some(name) if name.eq_ignore_ascii_case(AGGREGATE) && !is_shipped(name) => {
                Ok(Some(vec![AGGREGATE.to_owned()]))
            }
            text => self.command(text),
        }
    }

    fn command(&self, text: Option<&str>) -> Result<Option<CommandLine>, Error> {
        let Some(text) = text else { return Ok(None) };
        // Hadoop's identity classes, in any package.
        if matches!(text.rsplit('.').next(), Some("IdentityMapper" | "IdentityReducer")) {
            return Ok(None);
        }
        if is_java_class(text) && !self.give.iter().any(|file| file.name == text) {
            return Err(Error::Spec(format!(
                "the Java class {text} is not supported: give a program that reads standard input, \
                 such as cut, awk or `java -cp JAR MAIN_CLASS`"
            )));
        }
        let words = match self.shell()?.or_else(|| words::needs_shell(text).then_some("bash")) {
            Some(shell) => vec![shell.to_owned(), "-c".to_owned(), text.to_owned()],
            None => words::split(text)
                .ok_or_else(|| usage(format_args!("unclosed quote in {text:?}")))?,
        };
        if text.trim().is_empty() {
            return Err(usage("a command is empty"));
        }
        check_pipes(&words)
            .map_err(|reason| Error::Spec(format!("cannot run the command {text:?}: {reason}")))?;
        Ok(Some(words))
    }

    /// The debug script for tasks of `kind` (`map` or `reduce`).
    fn debug(&self, raw: Option<&str>, kind: &str) -> Result<Option<CommandLine>, Error> {
        let name = format!("mapreduce.{kind}.debug.script");
        self.command(raw.or_else(|| self.get(&name)))
    }

    /// The memory limit in bytes for tasks of `kind`. Hadoop's -1 means no limit.
    fn memory(&self, kind: &str) -> Result<Option<u64>, Error> {
        let name = format!("mapreduce.{kind}.memory.mb");
        let is_negative = |text: &str| text.trim().parse::<i64>().is_ok_and(i64::is_negative);
        if self.get(&name).is_some_and(is_negative) {
            return Ok(None);
        }
        Ok(self.size(&name, MIB)?.filter(|bytes| *bytes > 0))
    }

    /// The line format of the output of tasks of `kind`.
    fn format(&self, kind: &str) -> Result<Format, Error> {
        let name = format!("stream.{kind}.output.field.separator");
        let separator = self.get(&name).unwrap_or("\t").to_owned();
        if separator.is_empty() {
            return Err(usage(format_args!("{name} is empty")));
        }
        let fields = self.number(&format!("stream.num.{kind}.output.key.fields"))?;
        Ok(Format { separator, fields: fields.unwrap_or(1) })
    }

    fn encodings(
        &self,
        mapper: Option<&CommandLine>,
        reducer: Option<&CommandLine>,
    ) -> Result<Encodings, Error> {
        let mut encodings = Encodings {
            map_input: self.encoding("stream.map.input")?,
            map_output: self.encoding("stream.map.output")?,
            reduce_input: self.encoding("stream.reduce.input")?,
            reduce_output: self.encoding("stream.reduce.output")?,
        };
        // Without a program, the worker parses what it has written.
        if mapper.is_none() {
            encodings.map_input = encodings.map_output;
        }
        if reducer.is_none() {
            if self.combiner.is_none() {
                encodings.reduce_input = encodings.map_output;
            }
            encodings.reduce_output = encodings.reduce_input;
        }
        let reduce_side = Encodings { map_input: Encoding::Text, ..encodings };
        if reducer.is_some_and(|words| *words == [AGGREGATE]) && !reduce_side.is_text() {
            return Err(Error::Spec(
                "-reducer aggregate is not supported with typedbytes or rawbytes".to_owned(),
            ));
        }
        Ok(encodings)
    }

    /// The encoding that `-io` selects, or else `property`.
    fn encoding(&self, property: &str) -> Result<Encoding, Error> {
        let (source, name) = match &self.io {
            Some(name) => ("-io ".to_owned(), name.as_str()),
            None => (format!("{property}="), self.get(property).unwrap_or("text")),
        };
        Encoding::from_name(name).ok_or_else(|| {
            Error::Spec(format!(
                "{source}{name} is not supported: use text, typedbytes or rawbytes"
            ))
        })
    }
}

/// Fails if a stage of `command` could fail unnoticed.
fn check_pipes(command: &CommandLine) -> Result<(), &'static str> {
    let gap = match shell_text_position(command) {
        Some(at) => shell::add_checks(&command[at])?.gap,
        None => shell::passes_on_a_pipe(&Vec::from_iter(command.iter().map(String::as_str)))
            .then_some(shell::NESTED_PIPE),
    };
    gap.map_or(Ok(()), Err)
}

/// Whether a command looks like `org.example.MyMapper`.
fn is_java_class(text: &str) -> bool {
    let Some((package, class)) = text.rsplit_once('.') else { return false };
    let is_identifier = |c: char| c.is_ascii_alphanumeric() || "._$".contains(c);
    text.chars().all(is_identifier)
        && package.contains('.')
        && class.starts_with(|c: char| c.is_ascii_uppercase())
        && class.contains(|c: char| c.is_ascii_lowercase())
}

/// Names a job after its script, or else its program. Other words may be secret.
pub(super) fn default_name(programs: &Streaming) -> String {
    let words = || [&programs.mapper, &programs.reducer].into_iter().flatten().flatten();
    let program = words().find(|word| is_script(word)).or(words().next()).map(|it| file_name(it));
    program.map_or_else(|| "streaming".to_owned(), |program| format!("streaming {program}"))
}
