//! Finds the input files of a job, and warns about inputs that contribute none.

use std::collections::BTreeSet;

use fs::{
    InodeNo, Kind,
    path::{display, escape, unescape},
};

use super::{
    glob::{MAX_ALTERNATIVES, alternatives, is_pattern, matches},
    links::{Mounts, covered_error, follow},
};
use crate::{
    data::files::{DirEntry, Files, Stat},
    error::Error,
};

/// Maximum length of a file name.
const MAX_NAME_BYTES: usize = 255;
/// Maximum number of paths in one warning.
const MAX_LISTED_PATHS: usize = 3;

/// One file of the input, as its directory listed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundFile {
    pub(crate) ino: InodeNo,
    pub(crate) size: u64,
    pub(crate) path: String,
}

/// Options for selecting input files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InputOptions<'a> {
    /// Include the names that are [hidden](is_hidden).
    pub(crate) hidden: bool,
    /// Descend into subdirectories. Otherwise a subdirectory is an error.
    pub(crate) nested: bool,
    pub(crate) mounts: &'a Mounts,
}

/// Lists all input files under `inputs`, sorted by name within each directory.
pub(crate) async fn input_files(
    files: &dyn Files,
    inputs: &[String],
    options: InputOptions<'_>,
) -> Result<Vec<FoundFile>, Error> {
    let covered = options.mounts.covered_inodes(files).await?;
    let mut search = Search {
        files,
        options,
        covered,
        found: Vec::new(),
        hidden: Vec::new(),
        special: Vec::new(),
    };
    let mut empty = Vec::new();
    for input in inputs {
        let before = search.found.len();
        if !search.add_input(input).await? {
            search.report_hidden_names();
            return Err(Error::NoMatch(input.clone()));
        }
        if search.found.len() == before {
            empty.push(input.clone());
        }
    }
    if !empty.is_empty() {
        let (count, all, paths) = (empty.len(), inputs.len(), list(&empty));
        tracing::warn!("found 0 files to read in {count} of {all} inputs: {paths}");
    }
    search.report_hidden_names();
    if !search.special.is_empty() {
        let (count, paths) = (search.special.len(), list(&search.special));
        tracing::warn!("skipped {count} pipe(s), socket(s) or device(s) in the input: {paths}");
    }
    Ok(search.found)
}

/// Whether `name` is that of a dot file, or one that Hadoop, Spark or a job here keeps beside its output.
fn is_hidden(name: &[u8]) -> bool {
    const BOOKKEEPING: [&[u8]; 7] = [
        b"_SUCCESS",
        b"_temporary",
        b"_journal",
        b"_partition.lst",
        b"_metadata",
        b"_common_metadata",
        b"_spark_metadata",
    ];
    let is_job_id = |id: &[u8]| id.len() == 16 && id.iter().all(u8::is_ascii_hexdigit);
    name.starts_with(b".")
        || BOOKKEEPING.contains(&name)
        || name.strip_prefix(b"_job-").is_some_and(is_job_id)
}

/// Formats the first few of `paths`.
fn list(paths: &[String]) -> String {
    let shown: Vec<_> = paths.iter().take(MAX_LISTED_PATHS).map(|path| display(path)).collect();
    shown.join(", ") + if paths.len() > MAX_LISTED_PATHS { ", ..." } else { "" }
}

/// The state of a search for input files.
struct Search<'a> {
    files: &'a dyn Files,
    options: InputOptions<'a>,
    /// The inodes on which the submitter has mounted something else.
    covered: BTreeSet<InodeNo>,
    found: Vec<FoundFile>,
    /// The hidden names that were skipped.
    hidden: Vec<String>,
    /// The paths of the skipped entries that are neither files nor directories.
    special: Vec<String>,
}

impl Search<'_> {
    fn report_hidden_names(&self) {
        if !self.hidden.is_empty() {
            let count = self.hidden.len();
            let names = list(&self.hidden);
            tracing::warn!(
                "skipped {count} hidden name(s): {names}; to read such files, list them as inputs or \
                 use --all-files"
            );
        }
    }

    /// Adds the files of one input. Returns false if the input is a pattern that matches nothing.
    async fn add_input(&mut self, input: &str) -> Result<bool, Error> {
        let (base, pattern) = self.split_at_pattern(input).await?;
        if pattern.is_empty() {
            let stat = self.follow(input).await?.ok_or_else(|| Error::NoInput(input.to_owned()))?;
            self.walk((input.trim_end_matches('/').to_owned(), stat)).await?;
            return Ok(true);
        }
        let patterns = alternatives(pattern).ok_or_else(|| {
            let reason = format!("the braces have more than {MAX_ALTERNATIVES} combinations");
            Error::Input { path: input.to_owned(), reason }
        })?;
        let mut any = false;
        for pattern in patterns {
            for path in self.expand(&base, &pattern).await? {
                let Some(stat) = self.follow(&path).await? else { continue };
                any = true;
                self.walk((path, stat)).await?;
            }
        }
        Ok(any)
    }

    /// Splits `input` before the first component that has glob syntax and is not the name of an
    /// existing file or directory.
    async fn split_at_pattern<'i>(&self, input: &'i str) -> Result<(String, &'i str), Error> {
        let (mut base, mut rest) = (String::new(), input.trim_start_matches('/'));
        while !rest.is_empty() {
            let (name, after) = rest.split_once('/').unwrap_or((rest, ""));
            if is_pattern(name) && !self.is_literal(&base, name).await? {
                break;
            }
            base = format!("{base}/{name}");
            rest = after.trim_start_matches('/');
        }
        Ok((base, rest))
    }

    /// Whether `directory` has an entry called `name`, which has glob syntax.
    async fn is_literal(&self, directory: &str, name: &str) -> Result<bool, Error> {
        let (path, bytes) = (format!("{directory}/{name}"), unescape(name));
        if bytes.len() > MAX_NAME_BYTES || self.follow(&path).await?.is_none() {
            return Ok(false);
        }
        // A mistyped shell command can create a file called `*.txt`, which then hides the pattern.
        if name.contains(['*', '?']) {
            let entries = self.entries(directory).await.unwrap_or_default();
            let is_other = |entry: &&DirEntry| entry.name != *bytes && matches(&bytes, &entry.name);
            let (others, path) = (entries.iter().filter(is_other).count(), display(&path));
            if others > 0 {
                tracing::warn!(
                    "{path} exists, so it is not used as a pattern, which would match {others} \
                     other name(s)"
                );
            }
        }
        Ok(true)
    }

    /// The paths below `base` that match a pattern without braces, sorted.
    async fn expand(&mut self, base: &str, pattern: &str) -> Result<Vec<String>, Error> {
        let mut paths = vec![base.to_owned()];
        for part in pattern.split('/').filter(|part| !part.is_empty()) {
            let (mut next, bytes) = (Vec::new(), unescape(part));
            for path in paths {
                if !is_pattern(part) {
                    next.push(format!("{path}/{part}"));
                    continue;
                }
                let mut entries = self.entries(&path).await?;
                entries.retain(|entry| entry.name == *bytes || matches(&bytes, &entry.name));
                let entries = self.select(entries, part.starts_with('.')).into_iter();
                next.extend(entries.map(|entry| format!("{path}/{}", escape(&entry.name))));
            }
            paths = next;
        }
        Ok(paths)
    }

    /// Adds the files at or under `root`.
    async fn walk(&mut self, root: (String, Stat)) -> Result<(), Error> {
        // Depth-first traversal with an explicit stack.
        let mut stack = vec![(root, 0)];
        // Ancestors of the current entry, for detecting link loops.
        let mut ancestors = Vec::new();
        while let Some(((path, Stat { ino, kind, size }), depth)) = stack.pop() {
            ancestors.truncate(depth);
            let broken =
                |reason: &str| Error::Input { path: path.clone(), reason: reason.to_owned() };
            match kind {
                _ if self.covered.contains(&ino) => return Err(covered_error(path)),
                Kind::File => self.found.push(FoundFile { ino, size, path }),
                Kind::Directory if depth > 0 && !self.options.nested => {
                    return Err(Error::Spec(format!(
                        "the input {} is a directory inside an input directory; list it as an \
                         input, use a pattern, or set -D \
                         mapreduce.input.fileinputformat.input.dir.recursive=true",
                        display(&path)
                    )));
                }
                Kind::Directory if ancestors.contains(&ino) => {
                    return Err(broken("symbolic link loop"));
                }
                Kind::Directory => {
                    ancestors.push(ino);
                    let failed = |error| Error::files(format!("listing the input {path}"), error);
                    let entries = self.files.list(ino).await.map_err(failed)?;
                    for entry in self.select(entries, false).into_iter().rev() {
                        let path = format!("{path}/{}", escape(&entry.name));
                        stack.push(((path, entry.stat), depth + 1));
                    }
                }
                Kind::Symlink => {
                    let stat = self.follow(&path).await?;
                    let stat = stat.ok_or_else(|| broken("dangling symbolic link"))?;
                    stack.push(((path, stat), depth));
                }
                _ => self.special.push(path),
            }
        }
        Ok(())
    }

    /// Removes and records the hidden entries unless a pattern `asks_for_hidden`, and sorts the others by name.
    fn select(&mut self, mut entries: Vec<DirEntry>, asks_for_hidden: bool) -> Vec<DirEntry> {
        let reads_hidden = self.options.hidden || asks_for_hidden;
        let hidden = entries.extract_if(.., |entry| !reads_hidden && is_hidden(&entry.name));
        self.hidden.extend(hidden.map(|entry| escape(&entry.name).into_owned()));
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        entries
    }

    /// The entries of `directory`; none if the path is not a directory.
    async fn entries(&self, directory: &str) -> Result<Vec<DirEntry>, Error> {
        let directory = if directory.is_empty() { "/" } else { directory };
        let Some(Stat { ino, kind: Kind::Directory, .. }) = self.follow(directory).await? else {
            return Ok(Vec::new());
        };
        let failed = |error| Error::files(format!("listing {directory}"), error);
        self.files.list(ino).await.map_err(failed)
    }

    async fn follow(&self, path: &str) -> Result<Option<Stat>, Error> {
        follow(self.files, self.options.mounts, path).await
    }
}

/// Returns the length of the path prefix that names the common parent directory of all inputs.
pub(crate) fn named_from(inputs: &[String], paths: &BTreeSet<&str>) -> usize {
    let has_files_below = |parts: &[String]| {
        let prefix = parts.join("/") + "/";
        paths.range(prefix.as_str()..).next().is_some_and(|path| path.starts_with(&prefix))
    };
    let directory = |input: &String| {
        let mut parts: Vec<_> = input.trim_end_matches('/').split('/').map(str::to_owned).collect();
        let above = parts.len() - usize::from(paths.contains(input.as_str()));
        let is_glob = |at: &usize| is_pattern(&parts[*at]) && !has_files_below(&parts[..=*at]);
        parts.truncate((0..above).find(is_glob).unwrap_or(above));
        parts
    };
    let common = |one: Vec<String>, other: Vec<String>| {
        one.into_iter().zip(other).take_while(|(a, b)| a == b).map(|(a, _)| a).collect()
    };
    let common: Vec<_> = inputs.iter().map(directory).reduce(common).unwrap_or_default();
    common.iter().map(|part| part.len() + 1).sum()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_relative_to_common_parent() {
        let names = |inputs: &[&str], paths: &[&'static str]| -> Vec<&'static str> {
            let inputs: Vec<_> = inputs.iter().map(|input| (*input).to_owned()).collect();
            let from = super::named_from(&inputs, &paths.iter().copied().collect());
            paths.iter().map(|path| &path[from..]).collect()
        };
        assert_eq!(names(&["/in"], &["/in/a/x", "/in/b/x"]), ["a/x", "b/x"]);
        assert_eq!(names(&["/in/a/", "/in/b"], &["/in/a/x", "/in/b/x"]), ["a/x", "b/x"]);
        assert_eq!(names(&["/in/a"], &["/in/a"]), ["a"]);
        assert_eq!(names(&["/in/*/x"], &["/in/a/x", "/in/b/x"]), ["a/x", "b/x"]);
        assert_eq!(names(&["/in/ab", "/in/ac"], &["/in/ab/x", "/in/ac"]), ["ab/x", "ac"]);
        assert_eq!(names(&["/a", "/"], &["/a", "/b"]), ["a", "b"]);
        assert_eq!(names(&["/in[1]/*"], &["/in[1]/a", "/in[1]/b"]), ["a", "b"]);
    }
}
