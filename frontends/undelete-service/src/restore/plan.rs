//! Finds out what a restore would do, and changes nothing.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{
    Restored,
    step::{CONFLICT, Step},
};
use crate::{attributes::access_of, node::Node};

/// Walks the tree `old`, and passes each path to `visit` that would be restored.
pub(super) fn plan(
    old: Node,
    existing: Option<Node>,
    replaces: bool,
    visit: &mut dyn FnMut(&Path),
) -> Restored {
    let (mut result, mut stack) = (Restored::default(), Vec::new());
    let mut next = Some((Ok((old, existing)), PathBuf::new()));
    while let Some((found, path)) = next.take() {
        let add = |(old, existing): (Node, Option<Node>)| {
            let step = Step::of(&old, existing.as_ref(), replaces)?;
            let is_restored = match (&step, &existing) {
                (Step::Conflict, _) => return Err(io::Error::other(CONFLICT)),
                (Step::Enter, Some(it)) => replaces && access_of(&old)? != access_of(it)?,
                (step, _) => matches!(step, Step::Enter | Step::Copy),
            };
            result.kept += u64::from(matches!(step, Step::Keep));
            if is_restored {
                result.entries += 1;
                result.bytes += if old.metadata.is_file() { old.metadata.len() } else { 0 };
                visit(&path);
            }
            if matches!(step, Step::Enter) {
                stack.push((old.entries()?.into_iter(), old, existing, path.clone()));
            }
            Ok(())
        };
        if let Err(error) = found.and_then(add) {
            result.errors.push((path, error));
        }
        while next.is_none()
            && let Some((names, old, existing, path)) = stack.last_mut()
        {
            let Some((name, _)) = names.next() else {
                stack.pop();
                continue;
            };
            let find = || {
                let existing = existing.as_ref().map(|it| it.child(&name)).transpose()?.flatten();
                Ok((old.child(&name)?.ok_or(io::ErrorKind::NotFound)?, existing))
            };
            next = Some((find(), path.join(&name)));
        }
    }
    result
}
