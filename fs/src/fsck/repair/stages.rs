//! Orders the planned changes so that an interrupted repair makes nothing worse.
//!
//! 1. Discard stale journals, contested extents and free data extents. Once one claimant of an
//!    extent is rewritten, nothing shows that the extent was contested.
//! 2. Mark everything that an old or a new inode uses, and write directory and quota pages.
//! 3. Write the inodes, the root's first: a repeated repair then finds `lost+found` by its name.
//! 4. Discard the metadata extents that no inode has any more.
//! 5. Clear the bits of what was freed.

use std::collections::BTreeSet;

use blockstore::{Offset, PAGE};

use super::{
    action::Action,
    apply::{Stage, page_of},
    bitmaps::{freed_metadata, is_same},
    planner::Planner,
};
use crate::{
    disk::slots,
    error::Error,
    features,
    fsck::check::{Finding, Report},
    layout::geometry::{InodeNo, JOURNAL_SLOT_BYTES, journal_start},
};

impl Planner {
    /// Returns no stage if the volume needs no repair. `found` is the result of the check.
    pub(super) async fn stages(&mut self, found: &Report) -> Result<Vec<Stage>, Error> {
        let [mut discard, mut prepare, mut root, mut inodes, mut free, mut finish] =
            <[Stage; 6]>::default();
        let journals = self.stale_journals(found, slots::count(&*self.disk).await?);
        for &slot in &journals {
            discard.discards.push((journal_start(slot), JOURNAL_SLOT_BYTES));
            self.actions.push(Action::ClearJournal { slot });
        }
        discard.discards.extend(self.contested.keys().map(|it| (it.address(), it.bytes())));
        discard.discards.extend(self.free_data_ranges());

        self.repair_quotas(&mut prepare).await?;
        let features = self.used_features();
        if !features::read(&self.disk).await?.contains(features) {
            prepare.features = Some(features);
            self.actions.push(Action::EnableFeatures { features });
        }
        let bitmaps = self.new_bitmaps();
        for (&at, new) in &bitmaps {
            prepare.blocks.insert(at, new.during.bytes().to_vec());
            if !is_same(&new.during, &new.after) {
                finish.blocks.insert(at, new.after.bytes().to_vec());
            }
            self.actions.push(Action::CorrectBitmap { at });
        }
        prepare.blocks.extend(self.pages.iter().map(|(at, page)| (*at, page.bytes().to_vec())));
        for (ino, inode) in &self.edited {
            let is_with_root = page_of(ino.address()) == page_of(InodeNo::ROOT.address());
            let stage = if is_with_root { &mut root } else { &mut inodes };
            stage.blocks.insert(ino.address(), inode.encode().to_vec());
        }
        free.discards.extend(freed_metadata(&bitmaps).iter().map(|it| (it.address(), it.bytes())));

        // No structure needs the other unreadable pages any more, but larger reads include them.
        let written = [&prepare, &root, &inodes].into_iter().flat_map(|stage| stage.blocks.keys());
        let written: BTreeSet<Offset> = written.map(|at| page_of(*at)).collect();
        for &at in self.tolerant.unreadable_pages().difference(&written) {
            free.discards.push((at, PAGE));
            self.actions.push(Action::ClearPage { at });
        }
        let stages = vec![discard, prepare, root, inodes, free, finish];
        Ok(if self.actions.is_empty() { Vec::new() } else { stages })
    }

    /// The slots of journals that are damaged or hold records. No session owns a journal during a
    /// repair, so these were checkpointed, or replayed as far as possible.
    fn stale_journals(&self, found: &Report, slots: u32) -> BTreeSet<u32> {
        let reported = found.findings.iter().filter_map(|finding| match finding {
            Finding::BadLog { slot, .. } | Finding::LogInUse { slot, .. } => Some(*slot),
            _ => None,
        });
        let is_unreadable =
            |slot: &u32| self.tolerant.has_unreadable(journal_start(*slot), JOURNAL_SLOT_BYTES);
        reported.chain((0..slots).filter(is_unreadable)).collect()
    }
}
