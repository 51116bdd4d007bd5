//! Rewrites the text for a shell, so that no stage fails unnoticed.
//!
//! A shell reads only the status of a pipe's last stage. `pipefail` would also show SIGPIPE to conditions,
//! and does not reach a pipe in the background. So every other stage is wrapped in a check, for which this
//! module follows bash's grammar far enough to find the bounds of commands. The checks are in
//! `worker/streaming/strict.bash`.

use super::scripts::{file_name, is_grep, is_python, is_shell};

/// The text before and after a stage. `||` would turn errexit off inside a compound command or a function.
const STAGE: [&str; 2] = ["{ set +e; ( set -e; ", " ); plumeria_stage $?; }"];
/// The programs that pass on the status of the program among their arguments.
const LAUNCHERS: [&str; 5] = ["env", "command", "timeout", "stdbuf", "nice"];
/// The worker ends all processes when the shell has ended, which would cut their output short.
const WAIT: &str = "\n\nplumeria_status=$?; wait; exit \"$plumeria_status\"";

/// The reserved words after which a command starts.
const PREFIXES: [&str; 6] = ["then", "else", "elif", "do", "!", "time"];
const METACHARACTERS: &[u8] = b" \t\n|&;<>()";
const MAX_DEPTH: usize = 64;

/// Why a text cannot be read.
pub(crate) type Malformed = &'static str;
const UNCLOSED: Malformed = "a quote, a bracket or a compound command is not closed";

/// The text for a shell, with its checks.
pub(crate) struct Checked {
    pub(crate) text: String,
    /// What the checks cannot reach, and its remedy.
    pub(crate) gap: Option<&'static str>,
}

pub(crate) const NESTED_PIPE: &str = "a pipe in a nested shell or in eval could fail unnoticed; run that pipe with `bash -o pipefail -c`";
const UNAWAITED_OUTPUT: &str =
    "no shell waits for a command in >(...); write a file, and then read it";

pub(crate) fn add_checks(text: &str) -> Result<Checked, Malformed> {
    let scan = |reads: Reads| {
        let mut scanner = Scanner { text, reads, ..Scanner::default() };
        scanner.list("").map(|()| scanner)
    };
    // A command's check depends on what the later ones read.
    let Scanner { mut insertions, gap, has_output_in_background, .. } =
        scan(scan(Reads::default())?.reads)?;
    insertions.sort_by_key(|(at, _)| *at);
    let mut checked = String::new();
    let mut copied = 0;
    for (at, inserted) in insertions {
        checked.extend([text.get(copied..at).ok_or(UNCLOSED)?, inserted]);
        copied = at;
    }
    checked.push_str(text.get(copied..).ok_or(UNCLOSED)?);
    checked.extend(has_output_in_background.then_some(WAIT));
    Ok(Checked { text: checked, gap })
}

/// Whether the command `words` gives a pipe to a further shell or to `eval`, where no check reaches it.
pub(crate) fn passes_on_a_pipe(words: &[&str]) -> bool {
    let is_text_option = |word: &&str| word.starts_with('-') && word.ends_with('c');
    let from_shell = words.iter().position(|word| is_shell(word));
    let from_option =
        from_shell.and_then(|at| Some(at + words[at..].iter().position(is_text_option)?));
    let start = from_option.or_else(|| words.iter().position(|word| *word == "eval"));
    let Some(text) = start.and_then(|at| words.get(at + 1)) else { return false };
    empty_quotes(text).replace("||", "").contains('|')
        && !words.iter().any(|word| word.contains("pipefail"))
}

/// `text` without what it has in quotes.
fn empty_quotes(text: &str) -> String {
    let mut quote = None;
    let is_outside = |character: &char| {
        let was_outside = quote.is_none();
        match quote {
            None if "'\"".contains(*character) => quote = Some(*character),
            Some(open) if open == *character => quote = None,
            _ => {}
        }
        was_outside && quote.is_none()
    };
    text.chars().filter(is_outside).collect()
}

/// A here-document whose body starts on the next line.
struct Document {
    delimiter: String,
    is_quoted: bool,
    strips_tabs: bool,
}

/// The shell's parameters that the text expands.
#[derive(Clone, Copy, Default)]
struct Reads {
    /// A grep must then keep its status, even if errexit ends the command for it.
    status: bool,
    stage_statuses: bool,
    /// A command in the background must then stay the process that `$!` names.
    background_id: bool,
}

#[derive(Default)]
struct Scanner<'a> {
    text: &'a str,
    at: usize,
    depth: usize,
    is_in_backquotes: bool,
    documents: Vec<Document>,
    reads: Reads,
    has_output_in_background: bool,
    insertions: Vec<(usize, &'static str)>,
    gap: Option<&'static str>,
}

impl<'a> Scanner<'a> {
    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    fn take(&mut self, prefix: &str) -> bool {
        let is_next = self.rest().starts_with(prefix.as_bytes());
        self.at += if is_next { prefix.len() } else { 0 };
        is_next
    }

    fn take_keyword(&mut self, keyword: &str) -> bool {
        let after = self.rest().get(keyword.len());
        after.is_none_or(|byte| METACHARACTERS.contains(byte) || *byte == b'`')
            && self.take(keyword)
    }

    /// Moves to the next `byte`, or to the end.
    fn skip_to(&mut self, byte: u8) {
        self.at += memchr::memchr(byte, self.rest()).unwrap_or(self.rest().len());
    }

    fn skip_blanks(&mut self) {
        while self.take(" ") || self.take("\t") || self.take("\\\n") {}
        if self.take("#") {
            self.skip_to(b'\n');
        }
    }

    fn nested(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err("it is nested too deeply");
        }
        read(self)?;
        self.depth -= 1;
        Ok(())
    }

    /// Reads commands, and then `end`, which is empty for the end of the text.
    fn list(&mut self, end: &str) -> Result<(), Malformed> {
        self.nested(|this| {
            loop {
                this.skip_blanks();
                let is_closed = match end {
                    "" => this.rest().is_empty(),
                    ")" | "`" => this.take(end),
                    _ => this.take_keyword(end),
                };
                if is_closed {
                    return Ok(());
                } else if this.take("\n") {
                    this.bodies()?;
                } else if end == "esac" && [";;&", ";;", ";&"].iter().any(|it| this.take(it)) {
                    this.patterns()?;
                } else if ![";", "&", "|"].iter().any(|it| this.take(it))
                    && !PREFIXES.iter().any(|it| this.take_keyword(it))
                {
                    this.command()?;
                }
            }
        })
    }

    /// Reads one command, and wraps it.
    fn command(&mut self) -> Result<(), Malformed> {
        let start = self.at;
        if self.take_keyword("function") {
            self.skip_blanks();
            return self.word().map(drop);
        }
        self.compound()?;
        let after_compound = self.at;
        let mut program_at = None;
        let mut words = Vec::new();
        let mut end = self.at;
        loop {
            self.skip_blanks();
            if self.take("(") {
                // The name of a function. Its body is the next command.
                return self.until(b')');
            }
            if !self.redirection()? {
                // After a compound command, only the number of a descriptor belongs to it.
                let is_over =
                    after_compound > start && !self.rest().first().is_some_and(u8::is_ascii_digit);
                let word = if is_over { "" } else { self.word()? };
                if word.is_empty() {
                    break;
                }
                if !words.is_empty() || !word.contains('=') {
                    program_at.get_or_insert(self.at - word.len());
                    words.push(unquoted(word));
                }
            }
            end = self.at;
        }
        if end == start {
            return Err(if self.rest().is_empty() { UNCLOSED } else { "a bracket is not open" });
        }
        self.gap = self.gap.or(passes_on_a_pipe(&words).then_some(NESTED_PIPE));
        let is_in_background = self.is_before("&");
        let command = self.text.get(after_compound..end).unwrap_or_default().replace("> ", ">");
        let is_silent = [" >/dev/null", "&>/dev/null"].iter().any(|it| command.contains(it));
        self.has_output_in_background |= is_in_background && !is_silent;
        if is_in_background && self.reads.background_id {
            return Ok(());
        }
        let is_stage = is_in_background || self.is_before("|");
        self.insertions
            .extend(is_stage.then_some([(start, STAGE[0]), (end, STAGE[1])]).into_iter().flatten());
        self.insertions.extend(program_at.zip(self.runner(&words, is_stage)));
        Ok(())
    }

    /// Whether `operator` follows, and is not doubled.
    fn is_before(&self, operator: &str) -> bool {
        self.rest()
            .strip_prefix(operator.as_bytes())
            .is_some_and(|rest| !rest.starts_with(operator.as_bytes()))
    }

    /// The function that runs the command `words`, if some of its exit codes are no failures.
    fn runner(&self, words: &[&str], is_stage: bool) -> Option<&'static str> {
        let is_program = |word: &&&str| {
            !LAUNCHERS.contains(&file_name(word))
                && !word.contains('=')
                && !word.starts_with(|first: char| first == '-' || first.is_ascii_digit())
        };
        let program = words.iter().find(is_program)?.trim_start_matches('\\');
        let is_grep = is_grep(program) && !self.reads.stage_statuses;
        match is_stage {
            true if is_python(program) => Some("plumeria_python_stage "),
            true => is_grep.then_some("plumeria_grep_stage "),
            false => (is_grep && !self.reads.status).then_some("plumeria_grep "),
        }
    }

    /// Reads a compound command, if one starts here.
    fn compound(&mut self) -> Result<(), Malformed> {
        if self.rest().starts_with(b"((") && self.take("(") {
            self.until(b')')
        } else if self.take("(") {
            self.list(")")
        } else if self.take_keyword("{") {
            self.list("}")
        } else if self.take_keyword("if") {
            self.list("fi")
        } else if ["for", "select", "while", "until"].iter().any(|it| self.take_keyword(it)) {
            self.list("done")
        } else if self.take_keyword("[[") {
            self.words_until(|this| this.take_keyword("]]"))
        } else if self.take_keyword("case") {
            self.words_until(|this| this.take_keyword("in"))?;
            self.patterns()?;
            self.list("esac")
        } else {
            Ok(())
        }
    }

    /// Reads the patterns of the next branch of a `case`, if it has one more.
    fn patterns(&mut self) -> Result<(), Malformed> {
        self.words_until(|this| {
            let start = this.at;
            let is_over = this.take_keyword("esac");
            this.at = start;
            is_over || this.take(")")
        })
    }

    /// Reads words and operators that are no commands.
    fn words_until(&mut self, is_end: fn(&mut Self) -> bool) -> Result<(), Malformed> {
        loop {
            self.skip_blanks();
            if is_end(self) {
                return Ok(());
            }
            if self.word()?.is_empty() {
                self.rest().first().ok_or(UNCLOSED)?;
                self.at += 1;
            }
        }
    }

    /// Reads a redirection with its target, if one starts here.
    fn redirection(&mut self) -> Result<bool, Malformed> {
        const OPERATORS: [&str; 12] =
            ["<<<", "<<-", "&>>", "<<", ">>", "&>", ">&", "<&", ">|", "<>", "<", ">"];
        if matches!(self.rest(), [b'<' | b'>', b'(', ..]) {
            return Ok(false);
        }
        let Some(operator) = OPERATORS.into_iter().find(|it| self.take(it)) else {
            return Ok(false);
        };
        self.skip_blanks();
        let target = self.word()?;
        if matches!(operator, "<<" | "<<-") {
            let delimiter = target.replace(['\'', '"', '\\'], "");
            let is_quoted = delimiter != target;
            let strips_tabs = operator == "<<-";
            self.documents.push(Document { delimiter, is_quoted, strips_tabs });
        }
        Ok(true)
    }

    /// Reads the bodies of the previous line's here-documents.
    fn bodies(&mut self) -> Result<(), Malformed> {
        for Document { delimiter, is_quoted, strips_tabs } in std::mem::take(&mut self.documents) {
            while !self.rest().is_empty() {
                while strips_tabs && self.take("\t") {}
                if self.rest().split(|byte| *byte == b'\n').next() == Some(delimiter.as_bytes()) {
                    self.skip_to(b'\n');
                    self.take("\n");
                    break;
                }
                while !self.rest().is_empty() && !self.take("\n") {
                    if is_quoted { self.at += 1 } else { self.part(true)? }
                }
            }
        }
        Ok(())
    }

    /// Reads a word, which is empty before an operator.
    fn word(&mut self) -> Result<&'a str, Malformed> {
        let start = self.at;
        loop {
            let is_after = |bytes: &[u8]| {
                self.at > start && bytes.contains(&self.text.as_bytes()[self.at - 1])
            };
            match self.rest() {
                [b'<' | b'>', b'(', ..] => {
                    self.gap =
                        self.gap.or(self.rest().starts_with(b">").then_some(UNAWAITED_OUTPUT));
                    self.at += 2;
                    self.list(")")?;
                }
                // An array, or an extended pattern.
                [b'(', ..] if is_after(b"=?*+@!") => {
                    self.at += 1;
                    self.until(b')')?;
                }
                [b'`', ..] if self.is_in_backquotes => break,
                [byte, ..] if !METACHARACTERS.contains(byte) => self.part(false)?,
                _ => break,
            }
        }
        self.text.get(start..self.at).ok_or(UNCLOSED)
    }

    /// Reads a byte, a quoted text or an expansion.
    fn part(&mut self, is_in_double_quotes: bool) -> Result<(), Malformed> {
        self.reads.status |= matches!(self.rest(), [b'$', b'?', ..] | [b'$', b'{', b'?', ..]);
        self.reads.background_id |=
            matches!(self.rest(), [b'$', b'!', ..] | [b'$', b'{', b'!', b'}', ..]);
        self.reads.stage_statuses |= self.rest().starts_with(b"PIPESTATUS");
        if self.take("$(") {
            if self.rest().starts_with(b"(") { self.until(b')') } else { self.list(")") }
        } else if self.take("${") {
            self.until(b'}')
        } else if self.take("`") {
            let outer = std::mem::replace(&mut self.is_in_backquotes, true);
            self.list("`")?;
            self.is_in_backquotes = outer;
            Ok(())
        } else if !is_in_double_quotes && self.take("\"") {
            self.until(b'"')
        } else if !is_in_double_quotes && self.take("'") {
            self.skip_to(b'\'');
            self.take("'").then_some(()).ok_or(UNCLOSED)
        } else if !is_in_double_quotes && self.take("$'") {
            while !self.take("'") {
                self.rest().first().ok_or(UNCLOSED)?;
                self.skip_character();
            }
            Ok(())
        } else {
            self.skip_character();
            Ok(())
        }
    }

    fn skip_character(&mut self) {
        self.take("\\");
        self.at = self.text.len().min(self.at + 1);
    }

    /// Reads a text that has no commands of its own, and then `close`.
    fn until(&mut self, close: u8) -> Result<(), Malformed> {
        self.nested(|this| {
            while *this.rest().first().ok_or(UNCLOSED)? != close {
                if close == b')' && this.take("(") {
                    this.until(close)?;
                } else {
                    this.part(close == b'"')?;
                }
            }
            this.at += 1;
            Ok(())
        })
    }
}

fn unquoted(word: &str) -> &str {
    let inside = |quote: char| word.strip_prefix(quote)?.strip_suffix(quote);
    inside('\'').or_else(|| inside('"')).unwrap_or(word)
}
