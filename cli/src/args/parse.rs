//! Parses the command line. CLUSTER is a command's first argument or the value of `--cluster`; else
//! the variable `PLUMERIA_CLUSTER`; else the default that `command::default_cluster` finds.
//!
//! clap cannot skip a positional argument that others follow. So there are two grammars: one with
//! CLUSTER as a positional argument, and a fallback in which it is an option.

use std::{
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};

use clap::{Arg, ArgMatches, Command, CommandFactory as _, FromArgMatches as _, error::ErrorKind};
use client::mount_table;
use console::args::{has_flag, is_flag};

use super::{Arguments, cluster_default, help};

const CLUSTER_ENV: &str = "PLUMERIA_CLUSTER";
/// A subcommand with one of these names also has the others of its set.
const SYNONYMS: [&[&str]; 2] = [&["ls", "list"], &["rm", "remove", "delete"]];

/// Commands that users try, for which the most similar name is the wrong one.
const GUESSES: [(&[&str], &str); 5] = [
    (&["restore"], "`undelete` for files, `snapshot revert` or `backup restore` for a volume"),
    (&["snapshot", "restore"], "`undelete` for files, or `snapshot revert` for a volume"),
    (&["job"], "`mr`"),
    (&["jobs"], "`mr ls`"),
    (&["lock"], "`registry lock` to run a program under a lock, or `locks` to see those of files"),
];

/// A parsed command line.
pub(crate) struct Invocation {
    pub(crate) arguments: Arguments,
    /// The command's CLUSTER argument, if it has one.
    pub(crate) cluster: Option<PathBuf>,
}

/// Finds the default of CLUSTER. The argument says whether the command is one that administers
/// nodes or watches the whole cluster.
type FindDefault<'a> = &'a dyn Fn(bool) -> Option<PathBuf>;

/// The grammar that `--help`, the manual pages and the shell completions describe.
pub(crate) fn command() -> Command {
    help::arrange(grammar())
}

fn grammar() -> Command {
    map_cluster(with_synonyms(Arguments::command()), &|arg| arg.env(CLUSTER_ENV))
}

fn with_synonyms(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let set = SYNONYMS.iter().filter(|set| set.contains(&name.as_str()));
    let aliases = set.flat_map(|set| set.iter().copied()).filter(|alias| *alias != name);
    command.aliases(aliases).mut_subcommands(with_synonyms)
}

/// Parses `words`, the first of which is the program's name.
pub(crate) fn parse(words: &[OsString], find: FindDefault<'_>) -> Result<Invocation, clap::Error> {
    if let Some((guess, meant)) =
        GUESSES.iter().find(|(guess, _)| words.get(1..=guess.len()).is_some_and(|it| it == *guess))
    {
        let message = format!("there is no command `{}`: use {meant}\n", guess.join(" "));
        return Err(clap::Error::raw(ErrorKind::InvalidSubcommand, message));
    }
    let words = hoist_streaming_timeout(words);
    let variable = std::env::var_os(CLUSTER_ENV).filter(|value| !value.is_empty());
    let matches = match_named(&words, variable.is_some());
    let is_unnamed = variable.is_none() && !has_flag(&words, "--cluster");
    let matches = match matches {
        Err(error) if is_help(&error) => {
            Err(command().try_get_matches_from(&words).err().unwrap_or(error))
        }
        Ok(matches) if raw_value(leaf(&matches), "cluster").is_some() && !lacks_node(&matches) => {
            Ok(matches)
        }
        matches if is_unnamed => match_default(&words, find).unwrap_or(matches),
        matches => matches,
    }?;
    let cluster = raw_value(leaf(&matches), "cluster").map(PathBuf::from);
    Ok(Invocation { arguments: Arguments::from_arg_matches(&matches)?, cluster })
}

fn is_help(error: &clap::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

/// Takes CLUSTER from the command line or the variable.
fn match_named(words: &[OsString], has_variable: bool) -> Result<ArgMatches, clap::Error> {
    let attempt = |as_option: bool| {
        let grammar = if has_variable { grammar() } else { without_variable(grammar()) };
        let grammar =
            map_cluster(grammar, &|arg| if as_option { arg.long("cluster") } else { arg });
        grammar.try_get_matches_from(words)
    };
    match attempt(false) {
        Ok(matches) if has_variable && lacks_node(&matches) => attempt(true).or(Ok(matches)),
        Err(error) if !error.use_stderr() => Err(error),
        Err(_) if has_flag(words, "--cluster") => attempt(true),
        Err(error) if !has_variable => Err(error),
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => attempt(true),
        Err(error) => attempt(true).map_err(|_| error),
        matches => matches,
    }
}

/// clap would take an empty variable for a value.
fn without_variable(command: Command) -> Command {
    let clear = |arg: Arg| {
        if arg.get_env().is_some_and(|it| it == CLUSTER_ENV) { arg.env(None) } else { arg }
    };
    command.mut_args(clear).mut_subcommands(without_variable)
}

/// Supplies the default of CLUSTER. Returns `None` if that is not what the command line lacks.
fn match_default(
    words: &[OsString],
    find: FindDefault<'_>,
) -> Option<Result<ArgMatches, clap::Error>> {
    let as_option = |arg: Arg| arg.env(None).long("cluster");
    let optional = map_cluster(grammar(), &|arg| as_option(arg).required(false));
    let matches = optional.try_get_matches_from(words).ok()?;
    let (program, names) = (grammar(), subcommand_names(&matches));
    let command = names.iter().try_fold(&program, |command, name| command.find_subcommand(name))?;
    let is_required =
        command.get_positionals().find(|it| it.get_id() == "cluster")?.is_required_set();
    let (path, arguments) = (names.join(" "), leaf(&matches));
    let first = command.get_positionals().find(|it| it.get_id() != "cluster");
    let first = first.and_then(|it| raw_value(arguments, it.get_id().as_str()));
    if cluster_default::is_of_the_node(&path)
        || is_required && first.is_some_and(|it| names_cluster(Path::new(it), &path))
    {
        return None;
    }
    let missing = |advice: &str| {
        let message = format!("CLUSTER is missing: {advice}\n");
        Some(Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message)))
    };
    if cluster_default::is_destructive(&path, arguments) {
        return missing(&format!(
            "`{path}` can destroy data, so it takes no default; name the cluster, as `.` inside its \
             mount, or set {CLUSTER_ENV}"
        ));
    }
    match find(!is_required) {
        Some(cluster) => {
            let mut words = words.to_vec();
            let at = words.iter().position(|word| word == "--").unwrap_or(words.len());
            words.insert(at, [OsStr::new("--cluster="), cluster.as_os_str()].into_iter().collect());
            Some(map_cluster(program, &as_option).try_get_matches_from(words))
        }
        None if is_required => missing(&format!(
            "name a data directory, a node directory or a mount, set {CLUSTER_ENV}, or run the \
             command inside a mount"
        )),
        None => None,
    }
}

/// Whether `word` is evidently meant as CLUSTER, so that another argument of `command` is missing.
fn names_cluster(word: &Path, command: &str) -> bool {
    let absolute = std::path::absolute(word).unwrap_or_default();
    if mount_table::all().is_ok_and(|mounts| mounts.iter().any(|it| it.mountpoint == absolute)) {
        return command != "mount";
    }
    word.extension().is_some_and(|extension| extension == "toml") && word.is_file()
        || ["plumeria.toml", "node.toml"].iter().any(|name| word.join(name).is_file())
}

fn subcommand_names(matches: &ArgMatches) -> Vec<&str> {
    let levels = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    levels.map(|(name, _)| name).collect()
}

/// Applies `change` to the positional argument CLUSTER of `command` and of all its subcommands.
fn map_cluster(command: Command, change: &dyn Fn(Arg) -> Arg) -> Command {
    command
        .mut_args(
            |arg| if arg.get_id() == "cluster" && arg.is_positional() { change(arg) } else { arg },
        )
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

    use super::{Invocation, command, parse};

    /// Parses as if the working directory were in the mount `/here`, unless `has_default` is false.
    fn parsed(line: &str, has_default: bool) -> Result<Invocation, String> {
        let words: Vec<OsString> = format!("p {line}").split(' ').map(OsString::from).collect();
        parse(&words, &|_| has_default.then(|| "/here".into())).map_err(|error| error.to_string())
    }

    fn cluster(line: &str) -> Option<String> {
        parsed(line, true).expect(line).cluster.map(|it| it.display().to_string())
    }

    fn error(line: &str, has_default: bool) -> String {
        parsed(line, has_default).err().expect(line)
    }

    #[test]
    fn cluster_has_a_default() {
        for line in [
            "status",
            "sessions",
            "locks",
            "locks groups",
            "locks move 1 2",
            "fsck --data",
            "stop",
            "snapshot create monday",
            "snapshot create -- x",
            "snapshot schedule",
            "node maintain 3",
            "registry create /a data",
            "registry lock /a -- echo --json x",
            "events --since 1h",
            "backup create --key-file k repo",
            "server drain 3",
        ] {
            assert_eq!(cluster(line).as_deref(), Some("/here"), "{line}");
        }
        for line in ["status x", "snapshot create x monday", "fsck --repair --cluster x"] {
            assert_eq!(cluster(line).as_deref(), Some("x"), "{line}");
        }
        for line in ["node remove 3", "disk ls", "mr run wordcount in out", "version"] {
            assert_eq!(cluster(line), None, "{line}");
        }
        assert!(error("snapshot create monday", false).contains("CLUSTER is missing"));
        assert!(error("snapshot create", true).contains("<NAME>"));
        assert_eq!(parsed("doctor", false).unwrap().cluster, None);
    }

    #[test]
    fn destructive_commands_take_no_default() {
        for line in [
            "snapshot rm a",
            "snapshot revert a",
            "snapshot schedule --daily 1",
            "volume delete a",
            "fsck --repair",
            "stop --force",
            "server delete 3",
            "recover accept-rollback 3",
            "backup restore repo --key-file k --volume v",
        ] {
            assert!(error(line, true).contains("can destroy data"), "{line}");
        }
    }

    #[test]
    fn cluster_is_not_taken_for_a_forgotten_name() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("node.toml"), "").unwrap();
        assert!(error(&format!("mount {}", dir.path().display()), true).contains("<MOUNTPOINT>"));
    }

    #[test]
    fn synonyms_name_one_command() {
        let describe = |line: &str| format!("{:?}", parsed(line, true).expect(line).arguments);
        assert_eq!(describe("s3 key list x"), describe("s3 key ls x"));
        assert_eq!(describe("quota delete x"), describe("quota rm x"));
        assert_eq!(describe("node rm x 3"), describe("node remove x 3"));
        assert_eq!(describe("volume remove x a"), describe("volume delete x a"));
    }

    #[test]
    fn guessed_commands_lead_to_the_right_ones() {
        for (line, meant) in
            [("restore a", "`undelete`"), ("snapshot restore", "revert"), ("job", "`mr`")]
        {
            assert!(error(line, true).contains(meant), "{line}");
        }
    }

    #[test]
    fn grammar_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn timeout_may_follow_streaming_options() {
        for line in ["mr streaming -input a --timeout 2s -output b", "mr streaming -a --timeout=2s"]
        {
            let arguments = parsed(line, false).unwrap().arguments;
            assert_eq!(arguments.global.timeout, Duration::from_secs(2));
            assert!(!format!("{:?}", arguments.command).contains("2s"), "{arguments:?}");
        }
    }
}
