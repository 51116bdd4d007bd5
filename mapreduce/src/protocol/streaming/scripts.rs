//! Finds the user's scripts among the words of a command.

use super::CommandLine;

const EXTENSIONS: [&str; 8] = ["py", "rb", "pl", "R", "js", "awk", "sh", "sed"];

/// Whether `word` is named like a script.
pub(crate) fn is_script(word: &str) -> bool {
    let extension = word.rsplit_once('.').map_or("", |(_, extension)| extension);
    !word.contains([' ', '=']) && EXTENSIONS.contains(&extension)
}

/// The text of a command of the form `sh -c TEXT` or `bash -c TEXT`.
pub(crate) fn shell_text(command: &CommandLine) -> Option<&str> {
    let [shell, option, text, ..] = &command[..] else { return None };
    (matches!(file_name(shell), "sh" | "bash") && option == "-c").then_some(text)
}

/// The words of each simple command. The text for a shell is divided only roughly.
pub(crate) fn simple_commands(command: &CommandLine) -> Vec<Vec<&str>> {
    let Some(text) = shell_text(command) else {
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
