//! Reads all levels of a directory's tree on the way to a name at once.

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesOrdered};
use lockservice::Name;

use super::{Loader, damaged_at};
use crate::{
    cache::state::entry::Content,
    error::Error,
    txn::{Access, PageKind, decode_page},
};

impl Loader {
    /// Loads the pages of `path`, each a child of the one before, down to the leaf. The pages below that
    /// belong to no directory. They are neither awaited nor cached.
    pub(crate) async fn load_path(
        &self,
        path: &[Offset],
        lock: Name,
        access: Access,
    ) -> Result<(), Error> {
        let Some(first) = path.first() else { return Ok(()) };
        let registered = {
            let mut state = self.ctx.state.lock();
            let ticket = Self::ticket(&state, access);
            self.begin_load(&mut state, *first, PAGE).map(|loading| (ticket, loading))
        };
        let Some((ticket, _loading)) = registered else { return self.wait_for_load(*first).await };
        let is_held = !self.held_before(&ticket, std::iter::once(lock)).is_empty();
        let mut reads: FuturesOrdered<_> =
            path.iter().map(|at| self.ctx.disk.read(*at, PAGE)).collect();
        for at in path {
            let Some(bytes) = reads.next().await else { break };
            let decode = |bytes: Bytes| {
                decode_page(&bytes, PageKind::Directory).map_err(|it| damaged_at(it, *at))
            };
            let content = match bytes.map_err(Error::from).and_then(decode) {
                Ok(content) => content,
                Err(error) if at == first => return Err(error),
                // Memory may have a newer version. If not, the error recurs in the next attempt.
                Err(_) => break,
            };
            let is_split = matches!(&content, Content::Directory(page) if page.is_split());
            // Only the newest version of a page shows whether the next one exists.
            if !(is_held && self.cache_page(&ticket, *at, lock, content) && is_split) {
                break;
            }
        }
        Ok(())
    }
}
