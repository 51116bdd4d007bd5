//! Warnings about a job that succeeds, but perhaps not in the way that its user expects.

use crate::{
    data::{
        counters::{Counters, JOB, MAX_COUNTERS, name},
        input::plan::Split,
    },
    protocol::{
        spec::JobSpec,
        streaming::{
            InputClass, Streaming,
            pipes::{self, Pipes},
            scripts::shell_text,
            unchecked_pipes,
        },
    },
};

/// Starting a task costs about as much as reading a file of this size.
const SMALL_FILE_BYTES: u64 = 256 << 10;
/// From this number on, small files cost seconds.
const MANY_FILES: usize = 200;

/// The warnings about a planned job.
pub(super) fn before(spec: &JobSpec, splits: &[Split]) -> Vec<String> {
    let Some(program) = spec.streaming() else { return Vec::new() };
    let warnings =
        [tables_as_text(program, splits), small_files(program, splits), unwatched_pipe(program)];
    warnings.into_iter().flatten().collect()
}

fn is_table(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    path.rsplit('.').take(2).any(|extension| ["csv", "tsv"].contains(&extension))
}

fn tables_as_text(program: &Streaming, splits: &[Split]) -> Option<String> {
    let is_combined = match program.input_class {
        InputClass::Unspecified => false,
        InputClass::CombineText => true,
        InputClass::Csv | InputClass::Other => return None,
    };
    let mut pieces = splits.iter().flat_map(|split| split.pieces.iter().enumerate());
    let (index, piece) = pieces.find(|(index, piece)| {
        (piece.offset > 0 || (is_combined && *index > 0)) && is_table(&piece.path)
    })?;
    let path = fs::path::display(&piece.path);
    Some(match index {
        0 => format!(
            "{path} is split as plain text, so only one mapper gets its header, and a quoted line break \
             can cut a row in two; use -inputformat CsvInputFormat, or TextInputFormat if it has neither"
        ),
        _ => format!(
            "{path} follows another file in its task, so a header would arrive as a row; use \
             -inputformat CsvInputFormat if the files have headers"
        ),
    })
}

fn small_files(program: &Streaming, splits: &[Split]) -> Option<String> {
    let is_small = |split: &&Split| {
        split.bytes < SMALL_FILE_BYTES
            && matches!(&split.pieces[..], [it] if it.offset == 0 && it.last)
    };
    let count = splits.iter().filter(is_small).count();
    (program.input_class == InputClass::Unspecified && count >= MANY_FILES).then(|| {
        format!(
            "{count} small files take a task each; -inputformat CombineTextInputFormat is much faster, \
             if the mapper needs to know neither the name nor the start of each file"
        )
    })
}

fn unwatched_pipe(program: &Streaming) -> Option<String> {
    let mut texts = program.commands().filter_map(shell_text);
    if program.is_strict_shell {
        let place = texts.find_map(unchecked_pipes::find)?;
        return Some(format!("plumeria.shell=strict cannot check a pipe {place}"));
    }
    let is_checked =
        |text: &str| text.contains("pipefail") || pipes::watch(text) != Pipes::Unwatched;
    (!texts.all(is_checked)).then(|| {
        "if a program fails inside a pipe of this job's commands, nothing will notice; \
         -D plumeria.shell=strict makes that an error"
            .to_owned()
    })
}

/// The warnings about a job that has succeeded with these counters.
#[must_use]
pub fn warnings_after(spec: &JobSpec, counters: &Counters) -> Vec<String> {
    let is_strict = spec.streaming().is_some_and(|program| program.is_strict_shell);
    let failed = counters.get(JOB, name::FAILED_PIPE_STAGES);
    let remedy = match is_strict {
        true => "the shell goes on after a pipe that is followed by &&, || or &",
        false => "-D plumeria.shell=strict fails the job and shows the error",
    };
    let failed = (failed > 0).then(|| {
        format!(
            "a program inside a pipe failed {failed} time(s), so the output may be incomplete, unless it \
             was only grep without a match; {remedy}"
        )
    });
    let dropped = (counters.get(JOB, name::DROPPED_UPDATES) > 0).then(|| {
        format!(
            "the programs use more than {MAX_COUNTERS} counters, so some were dropped, and others may be \
             too low; emit such values as records instead"
        )
    });
    failed.into_iter().chain(dropped).collect()
}
