//! Parses the command line. CLUSTER is a command's first argument, the value of `--cluster`, or the
//! variable `PLUMERIA_CLUSTER`.
//!
//! clap cannot skip a positional argument that others follow. So there are two grammars: one with
//! CLUSTER as a positional argument, and a fallback in which it is an option.

use std::{
    ffi::{OsStr, OsString},
    path::PathBuf,
};

use clap::{Arg, ArgMatches, Command, CommandFactory as _, FromArgMatches as _, error::ErrorKind};
use console::args::{has_flag, is_flag};

use super::Arguments;

const CLUSTER_ENV: &str = "PLUMERIA_CLUSTER";

/// A parsed command line.
pub(crate) struct Invocation {
    pub(crate) arguments: Arguments,
    /// The command's CLUSTER argument, if it has one.
    pub(crate) cluster: Option<PathBuf>,
}

/// The grammar that `--help`, the manual pages and the shell completions describe.
pub(crate) fn command() -> Command {
    map_cluster(Arguments::command(), &|arg| {
        if arg.is_positional() { arg.env(CLUSTER_ENV) } else { arg }
    })
}

/// Parses `words`, the first of which is the program's name.
pub(crate) fn parse(words: &[OsString]) -> Result<Invocation, clap::Error> {
    parse_with_default(words, std::env::var_os(CLUSTER_ENV))
}

fn parse_with_default(
    words: &[OsString],
    default: Option<OsString>,
) -> Result<Invocation, clap::Error> {
    let words = hoist_streaming_timeout(words);
    let is_empty = default.as_ref().is_some_and(|value| value.is_empty());
    let default = default.filter(|_| !is_empty);
    let attempt = |as_option: bool| {
        let grammar = map_cluster(command(), &|arg| {
            let arg = if is_empty { arg.env(None) } else { arg };
            if as_option && arg.is_positional() { arg.long("cluster") } else { arg }
        });
        grammar.try_get_matches_from(&words)
    };
    let has_option = has_flag(&words, "--cluster");
    let matches = match attempt(false) {
        Ok(matches) if default.is_some() && lacks_node(&matches) => {
            attempt(true).unwrap_or(matches)
        }
        Ok(matches) => matches,
        Err(error) if !error.use_stderr() => return Err(error),
        Err(_) if has_option => attempt(true)?,
        Err(error) if default.is_none() => return Err(error),
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => attempt(true)?,
        Err(error) => attempt(true).map_err(|_| error)?,
    };
    let cluster = raw_value(leaf(&matches), "cluster").map(PathBuf::from);
    Ok(Invocation { arguments: Arguments::from_arg_matches(&matches)?, cluster })
}

/// Applies `change` to the CLUSTER argument of `command` and of all its subcommands.
fn map_cluster(command: Command, change: &dyn Fn(Arg) -> Arg) -> Command {
    command
        .mut_args(|arg| if arg.get_id() == "cluster" { change(arg) } else { arg })
        .mut_subcommands(|subcommand| map_cluster(subcommand, change))
}

fn leaf(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, subcommand)| leaf(subcommand))
}

fn raw_value<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a OsStr> {
    matches.try_get_raw(id).ok()??.next()
}

/// `registry create NODE DATA` also parses as `registry create CLUSTER NODE`. The path of a node
/// starts with a slash, which distinguishes the two.
fn lacks_node(matches: &ArgMatches) -> bool {
    let node = raw_value(leaf(matches), "node");
    matches.subcommand_name() == Some("registry")
        && node.is_some_and(|node| !node.as_encoded_bytes().starts_with(b"/"))
}

/// Moves `--timeout` in front of `mr streaming`, which passes the words after it on unparsed.
fn hoist_streaming_timeout(words: &[OsString]) -> Vec<OsString> {
    let mut words = words.to_vec();
    if let Some(start) = words.windows(2).position(|pair| pair == ["mr", "streaming"])
        && let Some(offset) = words[start..].iter().position(|word| is_flag(word, "--timeout"))
    {
        let length = if words[start + offset] == "--timeout" { 2 } else { 1 };
        if let Some(moved) = words.get_mut(start..start + offset + length) {
            moved.rotate_right(length);
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsString, time::Duration};

    use super::{command, parse_with_default};

    #[test]
    fn grammar_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn timeout_may_follow_streaming_options() {
        for line in
            ["p mr streaming -input a --timeout 2s -output b", "p mr streaming -a --timeout=2s"]
        {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let arguments = parse_with_default(&words, None).unwrap().arguments;
            assert_eq!(arguments.global.timeout, Duration::from_secs(2));
            assert!(!format!("{:?}", arguments.command).contains("2s"), "{arguments:?}");
        }
    }
}
