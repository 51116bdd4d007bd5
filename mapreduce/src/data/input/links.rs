//! Resolves symbolic links in input paths. The file system leaves link resolution to the kernel,
//! which jobs bypass.

use fs::Kind;

use crate::{
    data::files::{Files, Stat},
    error::Error,
};

/// Maximum number of links in one path, as in Linux. More links are treated as a loop.
const MAX_LINKS: usize = 40;

/// Resolves `path`, or returns `None` if it is dangling or loops. Absolute link targets must start
/// with `mountpoint`.
pub(crate) async fn follow(
    files: &dyn Files,
    mountpoint: &str,
    path: &str,
) -> Result<Option<Stat>, Error> {
    match lookup(files, path).await? {
        Some(Stat { kind: Kind::Symlink, .. }) | None => {}
        found => return Ok(found),
    }
    let parts = |path: &str| path.split('/').rev().map(str::to_owned).collect::<Vec<_>>();
    // `rest` is a stack of the remaining components. `at` is the resolved, link-free prefix.
    let (mut rest, mut at, mut links) = (parts(path), String::new(), 0);
    while let Some(part) = rest.pop() {
        match part.as_str() {
            "" | "." => continue,
            ".." => {
                at.truncate(at.rfind('/').unwrap_or(0));
                continue;
            }
            _ => {}
        }
        let next = format!("{at}/{part}");
        let Some(stat) = lookup(files, &next).await? else { return Ok(None) };
        if stat.kind != Kind::Symlink {
            at = next;
            continue;
        }
        links += 1;
        if links > MAX_LINKS {
            return Ok(None);
        }
        let failed = |error| Error::files(format!("reading the link {next}"), error);
        let target = files.read_link(stat.ino).await.map_err(failed)?;
        let target = fs::path::escape(&target);
        if target.starts_with('/') {
            at.clear();
            rest.extend(parts(strip_mountpoint(mountpoint, &target).ok_or_else(|| {
                Error::Input {
                    path: path.to_owned(),
                    reason: format!("link target {target} is outside the file system"),
                }
            })?));
        } else {
            rest.extend(parts(&target));
        }
    }
    lookup(files, if at.is_empty() { "/" } else { &at }).await
}

/// Converts a path on the submitter's host to a path in the file system.
fn strip_mountpoint<'a>(mountpoint: &str, path: &'a str) -> Option<&'a str> {
    let rest = path.strip_prefix(mountpoint.trim_end_matches('/'))?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

async fn lookup(files: &dyn Files, path: &str) -> Result<Option<Stat>, Error> {
    match files.stat(path).await {
        // A component of the path is a link or a regular file.
        Err(fs::Error::NotDirectory) => Ok(None),
        found => found.map_err(|error| Error::files(format!("looking up the input {path}"), error)),
    }
}
