//! Where symbolic links lead. The file system leaves them to the kernel, and a job reads without the kernel.

use fs::Kind;

use crate::{
    data::files::{Files, Stat},
    error::Error,
};

/// Links on the way to one file; more are a circle. As many as Linux follows.
const MOST: usize = 40;

/// What `path` leads to in the end; none: to nothing. `mountpoint` is what absolute links into the file system begin with.
pub(super) async fn follow(
    files: &dyn Files,
    mountpoint: &str,
    path: &str,
) -> Result<Option<Stat>, Error> {
    match look(files, path).await? {
        Some(Stat { kind: Kind::Symlink, .. }) | None => {}
        found => return Ok(found),
    }
    let parts = |path: &str| path.split('/').rev().map(str::to_owned).collect::<Vec<_>>();
    // What is still to be gone, the next on top, and where that begins: a path without links.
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
        let Some(stat) = look(files, &next).await? else { return Ok(None) };
        if stat.kind != Kind::Symlink {
            at = next;
            continue;
        }
        links += 1;
        if links > MOST {
            return Ok(None);
        }
        let failed = |error| Error::files(format!("reading the link {next}"), error);
        let target = files.read_link(stat.ino).await.map_err(failed)?;
        let target = String::from_utf8_lossy(&target);
        if target.starts_with('/') {
            at.clear();
            rest.extend(parts(inside(mountpoint, &target).ok_or_else(|| Error::Input {
                path: path.to_owned(),
                reason: format!("it is a link to {target}, which is not in the file system"),
            })?));
        } else {
            rest.extend(parts(&target));
        }
    }
    look(files, if at.is_empty() { "/" } else { &at }).await
}

/// A path of the submitter's machine, as the file system has it.
fn inside<'a>(mountpoint: &str, path: &'a str) -> Option<&'a str> {
    let rest = path.strip_prefix(mountpoint.trim_end_matches('/'))?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

async fn look(files: &dyn Files, path: &str) -> Result<Option<Stat>, Error> {
    match files.stat(path).await {
        // A link or a file is on the way.
        Err(fs::Error::NotDirectory) => Ok(None),
        found => found.map_err(|error| Error::files(format!("looking at the input {path}"), error)),
    }
}
