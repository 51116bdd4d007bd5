//! The preconditions of a request, as RFC 9110 and S3 define them.

use fs::Attributes;
use http::HeaderMap;
use s3s::dto::{Timestamp, TimestampFormat};

use crate::{
    error::{Code, Error, Result, no_such_key, reply},
    headers::text,
    node::is_same_version,
    object::{Object, timestamp},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// Lists of ETags, or `*`.
    pub(crate) if_match: Option<String>,
    pub(crate) if_none_match: Option<String>,
    pub(crate) modified_since: Option<Timestamp>,
    pub(crate) unmodified_since: Option<Timestamp>,
    /// These two apply only to deletions.
    pub(crate) modified_at: Option<Timestamp>,
    pub(crate) size: Option<i64>,
}

fn failed() -> Error {
    reply(Code::PreconditionFailed, "A precondition of the request does not hold.")
}

/// Whether the header value `list` has `etag`. Some clients omit the quotes.
pub(crate) fn has_etag(list: &str, etag: &str) -> bool {
    list.split(',').map(str::trim).any(|it| it == "*" || it.trim_matches('"') == etag)
}

impl Conditions {
    /// The conditions on the request's own key.
    pub(crate) fn of_target(headers: &HeaderMap) -> Self {
        Self::parse(headers, "")
    }

    /// The conditions on the source of a copy.
    pub(crate) fn of_source(headers: &HeaderMap) -> Self {
        Self::parse(headers, "x-amz-copy-source-")
    }

    /// The conditions on the source of a rename.
    pub(crate) fn of_rename_source(headers: &HeaderMap) -> Self {
        Self::parse(headers, "x-amz-rename-source-")
    }

    fn parse(headers: &HeaderMap, prefix: &str) -> Self {
        let list = |name: &str| {
            let value = headers.get(format!("{prefix}{name}")).filter(|it| !it.is_empty())?;
            Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        let date = |name: &str| {
            let value = text(headers, &format!("{prefix}{name}"))?;
            Timestamp::parse(TimestampFormat::HttpDate, value).ok()
        };
        Self {
            if_match: list("if-match"),
            if_none_match: list("if-none-match").map(|list| list.replace("W/", "")),
            modified_since: date("if-modified-since"),
            unmodified_since: date("if-unmodified-since"),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a reader lacks this version of `object`. Fails if it expects another version.
    pub(crate) fn is_modified(&self, object: &Object) -> Result<bool> {
        let etag = &object.content.etag;
        let modified = object.last_modified();
        let is_expected = match &self.if_match {
            Some(list) => has_etag(list, etag),
            None => self.unmodified_since.as_ref().is_none_or(|since| modified <= *since),
        };
        if !is_expected
            || self.modified_at.as_ref().is_some_and(|at| modified != *at)
            || self.size.is_some_and(|size| u64::try_from(size) != Ok(object.size()))
        {
            return Err(failed());
        }
        // A program that replaces a file may give it an earlier mtime, so only the very same one counts.
        let changed = timestamp(object.node.attributes.ctime).max(modified.clone());
        Ok(match &self.if_none_match {
            Some(list) => !has_etag(list, etag),
            None => self.modified_since.as_ref().is_none_or(|it| *it != modified && changed > *it),
        })
    }

    /// Fails unless all conditions hold for `object`, which may be missing.
    pub(crate) fn check(&self, object: Option<&Object>) -> Result<()> {
        match object {
            Some(object) if !self.is_modified(object)? => Err(failed()),
            None if self.if_match.is_some() => Err(no_such_key()),
            _ => Ok(()),
        }
    }

    /// Whether the checks that a write made on the file `seen` also cover the file that has its name
    /// `now`. Without conditions only the permissions matter, so concurrent writers do not starve.
    pub(crate) fn still_hold(&self, seen: &Attributes, now: &Attributes) -> bool {
        let access = |it: &Attributes| (it.kind, it.uid, it.gid, it.mode);
        if self.is_empty() { access(seen) == access(now) } else { is_same_version(seen, now) }
    }

    /// As [`Self::still_hold`], for a name that may be unused.
    pub(crate) fn allow_replacing(
        &self,
        seen: Option<&Attributes>,
        now: Option<&Attributes>,
    ) -> bool {
        match (seen, now) {
            (Some(seen), Some(now)) => self.still_hold(seen, now),
            (Some(_), None) => self.is_empty(),
            (None, now) => now.is_none(),
        }
    }
}
