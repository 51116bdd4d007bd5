//! Glob patterns in input paths, with Hadoop's syntax: `*`, `?`, `[a-z]`, `[^a]` and `{one,two}`.

/// Limit on the number of paths that brace expansion produces.
pub(crate) const MAX_ALTERNATIVES: usize = 1000;

/// Whether `path` contains glob syntax.
pub(crate) fn is_pattern(path: &str) -> bool {
    path.contains(['*', '?', '[', '{'])
}

/// Expands braces into one path per alternative. `None` if they exceed `MAX_ALTERNATIVES`.
#[must_use]
pub fn alternatives(path: &str) -> Option<Vec<String>> {
    let mut done = Vec::new();
    let mut open = vec![path.to_owned()];
    while let Some(path) = open.pop() {
        let braces = path.find('{').and_then(|begin| Some((begin, closing_brace(&path, begin)?)));
        let Some((begin, end)) = braces else {
            done.push(path);
            continue;
        };
        if open.len() + done.len() > MAX_ALTERNATIVES {
            return None;
        }
        let inside = split_outside_braces(&path[begin + 1..end]);
        for one in inside.iter().rev() {
            open.push(format!("{}{one}{}", &path[..begin], &path[end + 1..]));
        }
    }
    Some(done)
}

fn closing_brace(path: &str, begin: usize) -> Option<usize> {
    let mut depth = 0;
    for (at, byte) in path.bytes().enumerate().skip(begin) {
        match byte {
            b'{' => depth += 1,
            b'}' if depth == 1 => return Some(at),
            b'}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Splits `text` at the commas that are outside braces.
pub(crate) fn split_outside_braces(text: &str) -> Vec<&str> {
    let (mut depth, mut begin, mut parts) = (0_u32, 0, Vec::new());
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth = depth.saturating_sub(1),
            b',' if depth == 0 => {
                parts.push(&text[begin..at]);
                begin = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[begin..]);
    parts
}

/// Whether a name matches a pattern without braces.
#[must_use]
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    // On a mismatch, backtrack to the last star and let it match one more byte.
    let (mut at, mut pos, mut star) = (0, 0, None);
    while pos < name.len() {
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            star = Some((at, pos));
        } else if let Some(next) = match_byte(pattern, at, name[pos]) {
            at = next;
            pos += 1;
        } else if let Some((after, from)) = star {
            at = after;
            pos = from + 1;
            star = Some((after, pos));
        } else {
            return false;
        }
    }
    pattern[at..].iter().all(|byte| *byte == b'*')
}

/// If the pattern element at `at` matches `byte`, returns the index of the next element.
fn match_byte(pattern: &[u8], at: usize, byte: u8) -> Option<usize> {
    match *pattern.get(at)? {
        b'?' => Some(at + 1),
        b'[' => {
            let close = at + 2 + pattern.get(at + 2..)?.iter().position(|byte| *byte == b']')?;
            let set = &pattern[at + 1..close];
            let (negated, set) = match set {
                [b'^' | b'!', rest @ ..] => (true, rest),
                _ => (false, set),
            };
            let mut found = false;
            let mut rest = set;
            while let [low, tail @ ..] = rest {
                rest = tail;
                if let [b'-', high, tail @ ..] = rest {
                    found |= (*low..=*high).contains(&byte);
                    rest = tail;
                } else {
                    found |= *low == byte;
                }
            }
            (found != negated).then_some(close + 1)
        }
        b'\\' => (*pattern.get(at + 1)? == byte).then_some(at + 2),
        plain => (plain == byte).then_some(at + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::{alternatives, matches};

    #[test]
    fn wildcards_match_like_a_shell() {
        for (pattern, name, expected) in [
            ("*.txt", "a.txt", true),
            ("*.txt", "a.txt.gz", false),
            ("part-?????", "part-00001", true),
            ("part-?????", "part-0001", false),
            ("a*b*c", "aXbYbZc", true),
            ("a*b*c", "aXbYbZ", false),
            ("[a-c]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("[]", "[", false),
            ("\\*", "*", true),
            ("*", "", true),
            ("", "a", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn braces_expand() {
        assert_eq!(alternatives("/a/{b,c{d,e}}/f").unwrap(), ["/a/b/f", "/a/cd/f", "/a/ce/f"]);
        assert_eq!(alternatives("/plain").unwrap(), ["/plain"]);
        assert_eq!(alternatives("/{open").unwrap(), ["/{open"]);
        assert_eq!(alternatives(&"{a,b}".repeat(11)), None);
    }
}
