//! Splitting a command into words as Hadoop does: at blanks, but not within quotes. A backslash is a letter like any
//! other, for it means something to the program, as in `tr " " "\n"`. Pure.

/// The words of a command; `None` if a quote is not closed.
pub(crate) fn split(command: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for letter in command.chars() {
        match letter {
            end if quote == Some(end) => quote = None,
            '\'' | '"' if quote.is_none() => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            ' ' | '\t' | '\n' if quote.is_none() => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn quotes_keep_blanks_and_nothing_takes_a_backslash_away() {
        let words = split(r#"awk '{ print $1 "x" }'  -F"\t" "it's \" a\ b"#).unwrap();
        assert_eq!(words, ["awk", r#"{ print $1 "x" }"#, r"-F\t", r"it's \", r"a\", "b"]);
    }

    #[test]
    fn an_empty_word_needs_quotes_and_a_quote_needs_its_end() {
        assert_eq!(split("  ").unwrap(), Vec::<String>::new());
        assert_eq!(split(r#"a "" ''"#).unwrap(), ["a", "", ""]);
        assert_eq!(split("'open"), None);
    }
}
