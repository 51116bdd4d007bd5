//! Finds the user's scripts among the words of a command.

use super::CommandLine;

const EXTENSIONS: [&str; 8] = ["py", "rb", "pl", "R", "js", "awk", "sh", "sed"];

/// Whether `word` is named like a script.
pub(crate) fn is_script(word: &str) -> bool {
    let extension = word.rsplit_once('.').map_or("", |(_, extension)| extension);
    !word.contains([' ', '=']) && EXTENSIONS.contains(&extension)
}

pub(crate) fn is_shell(program: &str) -> bool {
    matches!(file_name(program), "sh" | "bash" | "dash")
}

/// Whether `program` exits with 1 if nothing matches.
pub(crate) fn is_grep(program: &str) -> bool {
    matches!(file_name(program), "grep" | "egrep" | "fgrep" | "zgrep" | "rg")
}

pub(crate) fn is_python(program: &str) -> bool {
    file_name(program).starts_with("python") || program.ends_with(".py")
}

/// The position of TEXT in a command such as `sh -c TEXT` or `bash -o nounset -xc TEXT`.
pub(crate) fn shell_text_position(command: &CommandLine) -> Option<usize> {
    command.first().filter(|program| is_shell(program))?;
    let mut at = 1;
    let mut has_text = false;
    while let Some(letters) = command.get(at)?.strip_prefix(['-', '+']) {
        let is_short = !letters.starts_with('-');
        has_text |= is_short && letters.contains('c');
        at += 1 + usize::from(is_short && letters.ends_with(['o', 'O']));
    }
    has_text.then_some(at)
}

/// The words of each simple command. The text for a shell is divided only roughly.
pub(crate) fn simple_commands(command: &CommandLine) -> Vec<Vec<&str>> {
    let Some(text) = shell_text_position(command).map(|at| &command[at]) else {
        return vec![command.iter().map(String::as_str).collect()];
    };
    let is_separator = |c: char| c.is_whitespace() || "<>{}'\"".contains(c);
    let commands = text.split(|c: char| "|&;()`\n".contains(c));
    commands.map(|it| it.split(is_separator).filter(|word| !word.is_empty()).collect()).collect()
}

/// The last component of a path.
pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
