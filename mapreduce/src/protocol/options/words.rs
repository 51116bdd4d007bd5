//! Splits a command into words as Hadoop does: at whitespace outside quotes. A backslash is an
//! ordinary character, because it may matter to the program, as in `tr " " "\n"`.

/// The words of a command; `None` if a quote is not closed.
pub(crate) fn split(command: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for character in command.chars() {
        match character {
            end if quote == Some(end) => quote = None,
            '\'' | '"' if quote.is_none() => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            ' ' | '\t' | '\n' if quote.is_none() => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Whether `command` has an operator of the shell outside quotes, and not after a backslash, or starts
/// with an assignment.
pub(crate) fn needs_shell(command: &str) -> bool {
    let is_name =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if command.trim_start().split_once('=').is_some_and(|(name, _)| is_name(name)) {
        return true;
    }
    let mut quote = None;
    let mut previous = ' ';
    command.trim().chars().any(|character| {
        let is_escaped = std::mem::replace(&mut previous, character) == '\\';
        match character {
            end if quote == Some(end) => quote = None,
            '\'' | '"' if quote.is_none() => quote = Some(character),
            _ => {}
        }
        // Only a shell joins a line that ends with a backslash to the next.
        quote.is_none() && (character == '\n' || !is_escaped && "|&;<>()`".contains(character))
    })
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn quotes_group_and_backslashes_stay() {
        let words = split(r#"awk '{ print $1 "x" }'  -F"\t" "it's \" a\ b"#).unwrap();
        assert_eq!(words, ["awk", r#"{ print $1 "x" }"#, r"-F\t", r"it's \", r"a\", "b"]);
    }

    #[test]
    fn empty_words_and_unclosed_quotes() {
        assert_eq!(split("  ").unwrap(), Vec::<String>::new());
        assert_eq!(split(r#"a "" ''"#).unwrap(), ["a", "", ""]);
        assert_eq!(split("'open"), None);
    }
}
