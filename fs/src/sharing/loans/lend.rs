//! The lender's side: copies fresh inodes from the cache, and recalls them before a change.

use std::{collections::BTreeSet, pin::pin};

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use lockservice::{SessionId, Span};

use crate::{
    bug::Bug,
    cache::{read::gather, state::entry::Content},
    error::Error,
    layout::{geometry::InodeNo, hash::NameHash, span::inodes_in},
    sharing::{
        Sharing,
        message::{
            Body, Urgency,
            loan::{self, Borrow, LentInode, LentPage, Loans},
        },
        state::loans::{GRACE, TERM, Want, borrowed::MAX_BATCH, lent::Recall},
    },
    state::State,
    txn::{Access, Tx},
};

/// The most file data in a reply to a read. A longer read takes the lock.
const MAX_DATA_BYTES: u64 = 128 << 10;
/// The data that is sent unasked: all of a small file, and the end of a larger one.
const TAIL_BYTES: u64 = 16 << 10;
/// The most directory pages in a reply.
const MAX_DIRECTORY_PAGES: usize = 128;
/// The most pages of extended attributes and symlink targets for one inode.
const MAX_TEXT_PAGES: usize = 4;
/// With more loans than this, a recall also starts the recall of all others. A program that changes
/// all files of a listing would otherwise wait for each.
const RECALL_ALL_THRESHOLD: usize = 64;
/// The most inodes in one recall.
const MAX_RECALL_INODES: usize = 16_384;
/// The most invalidations for one request. A file whose pages keep returning needs the lock.
const MAX_PAGE_DROPS: u32 = 3;

impl Sharing {
    /// Answers a request for a loan from memory.
    pub(in crate::sharing) async fn lend(&self, to: SessionId, request: &Borrow) -> Loans {
        let ino = InodeNo(request.ino);
        self.drop_pages_for_loan(ino).await;
        let mut state = self.ctx.state.lock();
        let term = self.ctx.locks.valid_until().since(self.ctx.world.clock.now()).min(TERM);
        let may_lend = state.status.check().is_ok() && !state.status.is_closing() && term > GRACE;
        let inodes = may_lend.then(|| self.lend_with_entries(&mut state, to, request)).flatten();
        let is_refused = may_lend && inodes.is_none();
        Loans {
            term_micros: term.as_micros() as u64,
            inodes: inodes.unwrap_or_default(),
            is_changing: is_refused
                && (state.contention.is_awaited(ino) || state.lent.is_being_recalled(ino)),
            is_in_use: is_refused
                && (state.has_mappable_pages(ino) || state.advisory.has_file(ino)),
        }
    }

    /// Invalidates the kernel's pages of `ino` if only they prevent a loan. Stores through mappings
    /// arrive as writes meanwhile, and the next store causes a read, which recalls the loan.
    async fn drop_pages_for_loan(&self, ino: InodeNo) {
        let _guard = self.page_drops.read().await;
        for _ in 0..MAX_PAGE_DROPS {
            let is_worthwhile = {
                let state = self.ctx.state.lock();
                let may_lend = |cached| self.policy.may_lend_without_pages(&state, ino, cached);
                state.has_mappable_pages(ino) && state.cache.inode(ino).is_some_and(may_lend)
            };
            if !is_worthwhile {
                return;
            }
            self.invalidator.drop_mappable_pages(ino).await;
        }
    }

    fn lend_with_entries(
        &self,
        state: &mut State,
        to: SessionId,
        request: &Borrow,
    ) -> Option<Vec<LentInode>> {
        let ino = InodeNo(request.ino);
        let (from, count, inodes) = match request.want() {
            Want::Entries { from, count, inodes } => (Some(from), count, inodes),
            // A program that looks at a directory that has just changed wants the new name next.
            Want::Inode => {
                (state.lent.newest_entry.filter(|it| it.dir == ino).map(|it| it.hash), 1, 1)
            }
            Want::Data { .. } => (None, 0, 0),
        };
        let mut first = self.copy_inode(state, ino, Some(request.want()))?;
        let mut entries = Vec::new();
        if let Some(from) = from {
            let pages;
            (pages, entries) = self.directory_pages(state, ino, from, count);
            if pages.is_empty()
                && request.want() != Want::Inode
                && state.cache[ino].inode.extent(0).is_some()
            {
                return None;
            }
            first.pages.extend(pages);
        }
        let mut lent = vec![self.record_loan(state, first, to)?];
        let now = self.ctx.world.clock.now();
        let is_new = |(index, entry): &(usize, InodeNo)| {
            *index == 0 || inodes < MAX_BATCH || !state.lent.is_lent_to(*entry, to, now)
        };
        let entries = entries.into_iter().enumerate().filter(is_new);
        for (index, entry) in Vec::from_iter(entries.take(inodes.min(MAX_BATCH) as usize)) {
            let copy = self.copy_inode(state, entry, (index == 0).then_some(Want::Inode));
            lent.extend(copy.and_then(|copy| self.record_loan(state, copy, to)));
        }
        Some(lent)
    }

    fn record_loan(&self, state: &mut State, copy: LentInode, to: SessionId) -> Option<LentInode> {
        let ino = InodeNo(copy.ino);
        let loan =
            state.lent.lend(ino, state.cache[ino].inode.ctime, to, self.ctx.world.clock.now())?;
        Some(LentInode { loan, ..copy })
    }

    /// Copies an inode if it may be lent. With `want`, the copy includes data and text pages.
    fn copy_inode(&self, state: &mut State, ino: InodeNo, want: Option<Want>) -> Option<LentInode> {
        if state.journal.image(ino.address()).is_some() {
            state.cache.unpack(ino);
        }
        let cached =
            state.cache.inode(ino).filter(|cached| self.policy.may_lend(state, ino, cached))?;
        let mut copy = LentInode {
            ino: ino.0,
            block: Bytes::copy_from_slice(&cached.inode.encode()),
            size: cached.size,
            unallocated_pages: cached.data.unallocated(),
            ..LentInode::default()
        };
        let Some(want) = want else { return Some(copy) };
        let pages = cached.text_ranges().flat_map(|range| state.cache.pages_in(range));
        copy.pages.extend(pages.take(MAX_TEXT_PAGES).map(|(at, page)| encode(at, &page.content)));
        let cached = state.cache.inode_mut(ino)?;
        let (offset, end) = match want {
            _ if !cached.is_regular() => return Some(copy),
            Want::Data { offset, length } => (offset, offset.saturating_add(length).min(copy.size)),
            _ => (copy.size.saturating_sub(TAIL_BYTES) / PAGE * PAGE, copy.size),
        };
        if offset < end {
            let pieces = (end - offset <= MAX_DATA_BYTES).then(|| gather(cached, ino, offset, end));
            match pieces {
                Some(Ok(pieces)) => {
                    (copy.data_offset, copy.data) = (offset, pieces.concat().into());
                }
                _ if matches!(want, Want::Data { .. }) => return None,
                _ => {}
            }
        }
        Some(copy)
    }

    /// The cached pages that a search for `count` entries from `from` on reads, and those entries.
    /// The largest batch covers all pages that fit, because a scan by name jumps between them.
    fn directory_pages(
        &self,
        state: &mut State,
        dir: InodeNo,
        from: NameHash,
        count: u32,
    ) -> (Vec<LentPage>, Vec<InodeNo>) {
        let mut tx = Tx::new(&self.ctx, state, Access::Operation);
        let count = if count < MAX_BATCH { count as usize } else { usize::MAX };
        let (mut addresses, mut entries) =
            tx.pages_of_entries(dir, from, count, MAX_DIRECTORY_PAGES);
        if count == usize::MAX && from != NameHash(0) && addresses.len() < MAX_DIRECTORY_PAGES / 2 {
            let (more, earlier) =
                tx.pages_of_entries(dir, NameHash(0), count, MAX_DIRECTORY_PAGES / 2);
            let later = BTreeSet::from_iter(entries.iter().copied());
            addresses.extend(more);
            entries.extend(earlier.into_iter().filter(|entry| !later.contains(entry)));
        }
        let page = |at| Some(encode(at, &state.cache.page(at)?.content));
        (addresses.into_iter().filter_map(page).collect(), entries)
    }

    /// Waits until none of `inodes` is lent. That takes at most `RECALL_TIMEOUT`.
    pub(super) async fn recall(&self, inodes: &[InodeNo]) -> Result<(), Error> {
        if inodes.is_empty() {
            return Ok(());
        }
        self.start_recall(inodes);
        if self.ctx.state.lock().lent.len() > RECALL_ALL_THRESHOLD {
            let all = self.ctx.state.lock().lent.inodes_in(..);
            self.start_recall(&all);
        }
        self.ctx.wait_until(|state| !inodes.iter().any(|ino| state.lent.contains(*ino))).await
    }

    /// Recalls the loans under `span`, on which a gate prevents new ones.
    pub(crate) async fn recall_span(&self, span: Span) {
        let Some(range) = inodes_in(span).filter(|_| !Bug::ReleaseWhileLent.is_enabled()) else {
            return;
        };
        let lent = self.ctx.state.lock().lent.inodes_in(range);
        // A mount that has failed releases no lock.
        let _ = self.recall(&lent).await;
    }

    /// Recalls all loans of a closing mount, and waits for the answers. Afterwards no file counts as
    /// open. The final release covers all locks at once, so during it neither this mount nor a
    /// borrower could get an open lock.
    pub(crate) async fn end_lending(&self) {
        // Recalls that wait for a silent borrower are urgent now.
        self.ctx.signals.state_changed.notify_waiters();
        let lent = self.ctx.state.lock().lent.inodes_in(..);
        // A mount that has failed releases no lock.
        let _ = self.recall(&lent).await;
        let deadline = self.ctx.world.clock.now() + self.ctx.config.patience / 4;
        let answered = self.ctx.wait_until(|state| !state.lent.has_unanswered());
        if self.ctx.world.until(deadline, answered).await.is_err() {
            tracing::warn!("another mount does not answer a recall; its open files may be freed");
        }
        self.ctx.state.lock().open_files.close_all();
    }

    /// Recalls the loans that have run out, to learn which of the files their borrowers have open.
    pub(crate) fn recall_expired_loans(&self) {
        let expired = self.ctx.state.lock().lent.tick(self.ctx.world.clock.now());
        self.start_recall(&expired);
    }

    fn start_recall(&self, inodes: &[InodeNo]) {
        for inodes in inodes.chunks(MAX_RECALL_INODES) {
            let recalls = self.ctx.state.lock().lent.begin_recall(inodes);
            for (borrower, recall) in recalls {
                let Some(this) = self.weak_self.upgrade() else { return };
                self.ctx
                    .world
                    .spawn("recall", async move { this.recall_from(borrower, recall).await });
            }
        }
    }

    /// Ends the loans at the answer or at the deadline. After the deadline, the files count as open
    /// here until the borrower has answered or its session has ended.
    async fn recall_from(&self, borrower: SessionId, Recall { inodes, deadline }: Recall) {
        let recall = loan::Recall { inodes: inodes.iter().map(|ino| ino.0).collect() };
        let call = self.call_until_answered(
            borrower,
            Body::Recall(recall),
            Urgency::Background,
            || Ok(()),
        );
        let mut answer = pin!(call);
        let now = self.ctx.world.clock.now();
        let deadline = if Bug::RecallTimeoutEarly.is_enabled() { now + GRACE } else { deadline };
        let is_late = self.ctx.world.until(deadline, &mut answer).await.is_err();
        let keeps_open = is_late && !Bug::FreeWhileBorrowed.is_enabled();
        {
            let mut state = self.ctx.state.lock();
            if state.status.is_stopped() {
                return;
            }
            for ino in inodes.iter().filter(|_| keeps_open) {
                state.open_for_borrower(*ino);
            }
            state.lent.finish_recall(&inodes, borrower);
        }
        self.ctx.signals.state_changed.notify_waiters();
        if keeps_open && answer.await.is_ok() {
            for ino in inodes {
                if self.ctx.state.lock().lent.remove_unanswered(ino) {
                    self.open_locks.close_handle(ino);
                }
            }
            self.ctx.signals.state_changed.notify_waiters();
        }
    }
}

fn encode(at: Offset, content: &Content) -> LentPage {
    let bytes = content.bytes();
    let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let is_text = matches!(content, Content::Text(_));
    LentPage { address: at.0, is_text, bytes: Bytes::copy_from_slice(&bytes[..length]) }
}
