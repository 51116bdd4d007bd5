//! Finds the pipes whose failure even a strict command does not notice, so that the job can warn.
//!
//! No shell is asked for their statuses, or bash runs no trap after them. The text is divided only
//! roughly, which is enough for a warning.

use super::scripts::file_name;

/// A word of the text for a shell, or an operator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a str),
    Quoted(&'a str),
    Pipe,
    Background,
    /// The start of `>(...)`, for which the shell does not wait.
    Sink,
    /// Any other end of a command.
    End,
}

/// The place of such a pipe in `text`, and the remedy.
pub(crate) fn find(text: &str) -> Option<&'static str> {
    let tokens = tokens(text);
    if tokens.split(|it| !matches!(it, Token::Word(_) | Token::Quoted(_))).any(has_nested_pipe) {
        return Some("in a nested shell or in eval; use bash -o pipefail -c there");
    }
    let last_background =
        tokens.iter().rposition(|it| matches!(it, Token::Background | Token::Sink));
    let is_in_background = |at| tokens[at] == Token::Sink || tokens[..at].contains(&Token::Pipe);
    if last_background.is_some_and(is_in_background) {
        return Some("in the background, as with & or >(...); run it in the foreground");
    }
    has_pipe_in_compound_stage(&tokens).then_some(
        "in a for, if or case that is itself a stage of a pipe; put that stage in braces",
    )
}

/// Whether a simple command passes a pipe to another shell.
fn has_nested_pipe(command: &[Token<'_>]) -> bool {
    let is_shell = |token: &Token<'_>| matches!(token, Token::Word(word) if ["sh", "bash", "dash", "eval"].contains(&file_name(word)));
    let has_pipe = |token: &Token<'_>| matches!(token, Token::Quoted(text) if !text.contains("pipefail") && tokens(text).contains(&Token::Pipe));
    !command.contains(&Token::Word("pipefail"))
        && command.iter().skip_while(|it| !is_shell(it)).any(has_pipe)
}

/// Whether a word that follows `before` can be a keyword.
fn starts_command(before: &[Token<'_>]) -> bool {
    match before.last() {
        Some(Token::Word(word)) => {
            ["do", "then", "else", "elif", "if", "while", "until", "{", "!", "time"].contains(word)
        }
        Some(Token::Quoted(_)) => false,
        _ => true,
    }
}

fn has_pipe_in_compound_stage(tokens: &[Token<'_>]) -> bool {
    // The positions of the compound commands that are open.
    let mut open = Vec::new();
    for (at, token) in tokens.iter().enumerate().filter(|(at, _)| starts_command(&tokens[..*at])) {
        match token {
            Token::Word("for" | "if" | "case" | "while" | "until") => open.push(at),
            Token::Word("done" | "fi" | "esac") => {
                let Some(start) = open.pop() else { continue };
                let next = tokens[at..].iter().find(|it| matches!(it, Token::Pipe | Token::End));
                let is_stage =
                    next == Some(&Token::Pipe) || tokens[..start].ends_with(&[Token::Pipe]);
                // These loops end with their condition, before which the body is checked.
                let is_checked = matches!(tokens[start], Token::Word("while" | "until"));
                if is_stage && !is_checked && tokens[start..at].contains(&Token::Pipe) {
                    return true;
                }
            }
            _ => {}
        }
    }
    false
}

fn tokens(mut text: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let (token, length) = match text.as_bytes() {
            [b'|', b'|', ..] | [b'&', b'&', ..] => (Some(Token::End), 2),
            [b'<' | b'>', b'&', ..] | [b'&', b'>', ..] => (None, 2),
            [b'>', b'(', ..] => (Some(Token::Sink), 2),
            [b'#', ..] => (None, text.find('\n').unwrap_or(text.len())),
            [b'\\', ..] => (None, text.chars().take(2).map(char::len_utf8).sum()),
            [b'|', b'&', ..] => (Some(Token::Pipe), 2),
            [b'|', ..] => (Some(Token::Pipe), 1),
            [b'&', ..] => (Some(Token::Background), 1),
            [b'\n', ..] if tokens.last() == Some(&Token::Pipe) => (None, 1),
            [b';' | b'\n' | b'(' | b')', ..] => (Some(Token::End), 1),
            [b' ' | b'\t' | b'<' | b'>', ..] => (None, 1),
            [b'\'' | b'"', ..] => {
                let quoted = text[1..].split(first).next().unwrap_or_default();
                (Some(Token::Quoted(quoted)), text.len().min(quoted.len() + 2))
            }
            _ => {
                let length = text.find(|c| "|&;\n() \t<>'\"\\".contains(c)).unwrap_or(text.len());
                (Some(Token::Word(&text[..length])), length)
            }
        };
        tokens.extend(token);
        text = &text[length..];
    }
    tokens
}

#[cfg(test)]
mod tests {
    #[test]
    fn pipes_that_strict_misses_are_found() {
        for (place, text) in [
            ("nested", "sh -c 'a | b'"),
            ("nested", "xargs /bin/bash -ec \"a|b\" | c"),
            ("nested", "bash -e -c 'a | b'"),
            ("nested", "eval 'a | b'; c"),
            ("background", "a | b & wait"),
            ("background", "a | while read x; do b; done & wait"),
            ("background", "a | tee >(b | c)"),
            ("braces", "# don't\nfor i in 1; do a | b; done | c"),
            ("braces", "echo it\\'s; for i in 1; do a | b; done | c"),
            ("braces", "for i in 1; do echo done; a | b; done | c"),
            ("background", "if x; then a |\n b >f 2>&1 & fi"),
            ("braces", "for i in 1; do a | b; done | c"),
            ("braces", "a | for i in 1; do while x; do b; done; b | c; done"),
            ("braces", "if x; then a | b; fi 2>&1 | c"),
            ("braces", "case x in x) a | b;; esac | c"),
        ] {
            assert!(super::find(text).is_some_and(|it| it.contains(place)), "{text}");
        }
        for text in [
            "a 2>&1 | b && c &>f",
            "a & b | c",
            "awk '{ gsub(/a|b/, \"&\") } # for | done |' | c",
            "sh -c 'a || b' | c",
            "bash -c 'set -o pipefail; a | b'",
            "a | while read x; do b | c; done | d",
            "for i in 1; do a; done | b | c",
            "for i in 1; do a | b; done; c | d",
            "{ for i in 1; do a | b; done; } | c",
            "done | \u{e9} 'unclosed",
        ] {
            assert_eq!(super::find(text), None, "{text}");
        }
    }
}
