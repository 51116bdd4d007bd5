//! Notices programs that fail inside a pipe.
//!
//! The status of a pipe is that of its last program, and `sh` has no way to ask for the others. So each
//! earlier stage is wrapped in a command that reports its failure, and passes its status on. That needs
//! the bounds of the stages, which are only certain in a list of simple commands. Any other text runs
//! unchanged.

use std::ops::Range;

use crate::data::counters::{JOB, name};

/// Words that start a compound command, or that can redirect the shell's standard error.
const SPECIAL_WORDS: [&str; 17] = [
    "if", "while", "until", "for", "case", "select", "function", "coproc", "time", "exec", "eval",
    "alias", "command", "builtin", "{", "[[", "!",
];
/// Text whose quoting or operators differ between shells, or need a full parser.
const SPECIAL_TEXTS: [&str; 8] = ["$(", "`", "$'", "<<", "|&", ">|", "&>", "\\\n"];

/// The pipes in the text for a shell.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Pipes {
    None,
    /// The text may have a pipe, but is too complex to be changed safely.
    Unwatched,
    /// The same text, in which a stage that fails adds to [`name::FAILED_PIPE_STAGES`]. A stage that
    /// is ended by SIGPIPE succeeds, because a later one has only read enough.
    Watched(String),
}

pub(crate) fn watch(text: &str) -> Pipes {
    let stages = match early_stages(text) {
        Some(stages) if !stages.is_empty() => stages,
        None if text.replace("||", "").contains('|') => return Pipes::Unwatched,
        _ => return Pipes::None,
    };
    // The first line takes up any unfinished line of the program's standard error.
    let mut watched = format!(
        "plumeria_failed() {{ [ $2 != 141 ] || return 0; printf '%s\\n' \
         \"stage $1 of a pipe failed with exit code $2\" 'reporter:counter:{JOB},{},1' >&2; \
         return $2; }}; ",
        name::FAILED_PIPE_STAGES
    );
    let mut copied = 0;
    for (number, stage) in stages {
        let (before, command) = (&text[copied..stage.start], &text[stage.clone()]);
        // Without the subshell, `2>&1` would put the shell's message about a signal into the pipe.
        watched.push_str(&format!("{before} {{ ( {command} ) || plumeria_failed {number} $?; }} "));
        copied = stage.end;
    }
    Pipes::Watched(watched + &text[copied..])
}

/// The position in its pipe and the range of each command that is followed by `|`. `None` unless the
/// text is a list of simple commands.
fn early_stages(text: &str) -> Option<Vec<(u32, Range<usize>)>> {
    let (mut stages, mut start, mut number) = (Vec::new(), 0, 1);
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        let rest = &bytes[at..];
        let length = match rest {
            _ if is_special(rest) => return None,
            [b'\'', quoted @ ..] => memchr::memchr(b'\'', quoted)? + 2,
            [b'"', quoted @ ..] => double_quoted_length(quoted)? + 2,
            [b'\\', ..] | [b'<' | b'>', b'&', ..] => 2,
            [b'(' | b')' | b'#', ..] => return None,
            [b'|', b'|', ..] | [b'&', b'&', ..] | [b'|' | b'&' | b';' | b'\n', ..] => {
                let length = if rest.starts_with(b"||") || rest.starts_with(b"&&") { 2 } else { 1 };
                let first_word = text[start..at].split_ascii_whitespace().next();
                if first_word.is_some_and(|word| SPECIAL_WORDS.contains(&word)) {
                    return None;
                }
                if rest[0] == b'|' && length == 1 {
                    first_word?;
                    stages.push((number, start..at));
                    number += 1;
                } else if first_word.is_some() {
                    number = 1;
                }
                start = at + length;
                length
            }
            _ => 1,
        };
        at += length;
    }
    Some(stages)
}

/// Whether `rest` starts with one of [`SPECIAL_TEXTS`], or with an expansion other than `${NAME}`.
fn is_special(rest: &[u8]) -> bool {
    if let Some(name) = rest.strip_prefix(b"${") {
        return name.iter().find(|byte| !byte.is_ascii_alphanumeric() && **byte != b'_')
            != Some(&b'}');
    }
    SPECIAL_TEXTS.iter().any(|special| rest.starts_with(special.as_bytes()))
}

/// The number of bytes before the closing double quote.
fn double_quoted_length(quoted: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        at += match quoted.get(at..)? {
            [] => return None,
            [b'"', ..] => return Some(at),
            [b'\\', ..] => 2,
            rest @ [b'$' | b'`', ..] if is_special(rest) => return None,
            _ => 1,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{Pipes, watch};

    /// The standard output, the exit code and the number of reported stages.
    fn run(shell: &str, text: &str) -> (String, Option<i32>, usize) {
        let output = std::process::Command::new(shell).args(["-c", text]).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        let reports = errors.lines().filter(|line| line.starts_with("reporter:counter:")).count();
        (String::from_utf8_lossy(&output.stdout).into(), output.status.code(), reports)
    }

    #[test]
    fn watching_reports_failures_and_changes_nothing_else() {
        for (text, failures) in [
            ("echo a | tr a b", 0),
            ("echo a|false", 0),
            ("false | cat", 1),
            ("false|false|cat", 2),
            ("yes | head -n 1", 0),
            ("no-such-program 2>/dev/null | cat", 1),
            ("sh -c 'printf half >&2; kill -9 $$' | cat", 1),
            ("sh -c 'kill -9 $$' 2>&1 | cat", 1),
            ("exit 3 | cat", 1),
            ("ls /no-such-file 2>&1 | wc -l", 1),
            ("X=1; cd / && false | cat; echo $X $0 $PWD", 1),
            ("false | cat || echo no; true && echo 'a|b' \"c|${HOME}\\\"|\" d\\|e | cat", 1),
            ("false |\n false |\n cat\necho \u{e9} | cat &\nwait", 2),
            ("set -e; false | cat; echo after", 1),
            ("X=1 printenv X | awk '{ print $(NF) } # (' | cat", 0),
        ] {
            let Pipes::Watched(watched) = watch(text) else { panic!("{text} is not watched") };
            for shell in ["sh", "bash"] {
                let (output, code, _) = run(shell, text);
                assert_eq!(run(shell, &watched), (output, code, failures), "{shell}: {watched}");
            }
        }
    }

    #[test]
    fn only_lists_of_simple_commands_are_changed() {
        for text in ["cat", "a || b", "grep 'a|b'", "if a; then b; fi", "a $(b) || c"] {
            assert_eq!(watch(text), Pipes::None, "{text}");
        }
        for text in [
            "while read x; do a; done | b",
            "a | while read x; do b; done",
            "case $x in a|b) c;; esac",
            "{ a | b; } 2>&1",
            "exec 2>&1; a | b",
            "! a | b",
            "f() { a | b; }; f",
            "a \"$(b | c)\"",
            "a ${x:-b|c}",
            "a <<END | b\nEND",
            "a # | b",
            "a >| b",
            "a 'unclosed | b",
            "| a",
        ] {
            assert_eq!(watch(text), Pipes::Unwatched, "{text}");
        }
    }
}
