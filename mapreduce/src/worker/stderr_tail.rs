//! The end of a program's standard error, for the message about its failure.

use std::collections::VecDeque;

/// Number of final lines that a message shows.
const SHOWN_LINES: usize = 10;
/// Number of lines that are searched for the user's own code. A traceback through a library is long.
const KEPT_LINES: usize = 300;
const MAX_LINE_BYTES: usize = 500;

#[derive(Default)]
pub(crate) struct StderrTail(VecDeque<String>);

impl StderrTail {
    pub(crate) fn push(&mut self, line: &[u8]) {
        if self.0.len() == KEPT_LINES {
            self.0.pop_front();
        }
        self.0.push_back(String::from_utf8_lossy(&line[..line.len().min(MAX_LINE_BYTES)]).into());
    }

    /// The last lines. If they name no position in one of `scripts`, the last line that does comes
    /// first, with the line after it, in which Python quotes the code.
    pub(crate) fn excerpt(&self, scripts: &[String]) -> String {
        let lines: Vec<_> = self.0.iter().map(String::as_str).collect();
        let first = lines.len().saturating_sub(SHOWN_LINES);
        let own = lines.iter().rposition(|line| scripts.iter().any(|it| has_position(line, it)));
        match own {
            Some(own) if own + 2 < first => {
                [&lines[own..own + 2], &["  ..."], &lines[first..]].concat()
            }
            Some(own) => lines[own.min(first)..].to_vec(),
            None => lines[first..].to_vec(),
        }
        .join("\n")
    }
}

/// Whether `line` has `script` and a line number, in the way of Python, Perl or most others.
fn has_position(line: &str, script: &str) -> bool {
    line.match_indices(script).any(|(start, _)| {
        let is_whole = !line[..start].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let rest = &line[start + script.len()..];
        let number = ["\", line ", ": line ", " line ", ": ", ":"]
            .iter()
            .find_map(|it| rest.strip_prefix(it));
        is_whole && number.is_some_and(|number| number.starts_with(|c: char| c.is_ascii_digit()))
    })
}

#[cfg(test)]
mod tests {
    use super::StderrTail;

    #[test]
    fn excerpt_has_the_last_position_in_the_users_code() {
        for (own, is_shown) in [
            (r#"  File "/work/m-00000-0/map.py", line 3, in <module>"#, true),
            ("died at ./map.py line 3.", true),
            ("map.py:3:in `parse'", true),
            (r#"  File "/usr/lib/python3/mmap.py", line 3"#, false),
            ("starting map.py", false),
        ] {
            for library_lines in 0..20 {
                let mut tail = StderrTail::default();
                ["noise", own, "code"].iter().for_each(|line| tail.push(line.as_bytes()));
                (0..library_lines).for_each(|_| tail.push(b"library"));
                tail.push(b"error");
                let excerpt = tail.excerpt(&["map.py".to_owned()]);
                let has_own = excerpt.contains(&format!("{own}\ncode\n"));
                assert_eq!(has_own, is_shown || library_lines < 8, "{excerpt}");
                assert!(excerpt.ends_with("error") && excerpt.lines().count() <= 13, "{excerpt}");
            }
        }
    }
}
