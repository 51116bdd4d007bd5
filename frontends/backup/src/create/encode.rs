//! Decides which pages of a block are sent, compresses them, and adds them to a pack.

use crate::{
    error::Result,
    format::{
        address,
        block::{Encoder, differing_pages, nonzero_pages},
        index::{Entry, Frame, Index},
        key::{Content, Fingerprint, Key},
    },
    pack_writer::PackWriter,
};

/// Limit on the frames of a block, so that reading it needs few requests.
const MAX_FRAMES: usize = 4;

/// A block's next entry.
pub(super) enum Encoded {
    Unchanged,
    Zeros,
    Changed {
        fingerprint: Fingerprint,
        /// The earlier frames that still supply pages.
        kept: Vec<Frame>,
        /// The mask and the compressed bytes of the other pages, if there are any.
        new: Option<(u16, Vec<u8>)>,
    },
}

impl Encoded {
    /// Appends the new pages of a block to a pack, and updates its entry in `index`.
    pub(super) async fn store(
        self,
        writer: &mut PackWriter,
        (chunk, block): (u64, u16),
        index: &mut Index,
        has_spare: bool,
    ) -> Result<()> {
        match self {
            Self::Unchanged => {}
            Self::Zeros => drop(index.0.remove(&block)),
            Self::Changed { fingerprint, kept: mut frames, new } => {
                if let Some((pages, bytes)) = new {
                    let content = Content::Pages { address: address(chunk, block), pages };
                    let location = writer.append(content, &bytes, has_spare).await?;
                    frames.push(Frame { location, stored: pages, used: pages });
                }
                index.0.insert(block, Entry { fingerprint, frames });
            }
        }
        Ok(())
    }
}

/// `entry` is what the repository has for the block, and `before` may be the content of that.
pub(super) fn encode(
    key: &Key,
    encoder: &mut Encoder,
    block: &[u8],
    entry: Option<&Entry>,
    before: Option<&[u8]>,
) -> Encoded {
    let pages = nonzero_pages(block);
    if pages == 0 {
        return if entry.is_some() { Encoded::Zeros } else { Encoded::Unchanged };
    }
    let fingerprint = key.fingerprint(block);
    let kept = match (entry, before) {
        (Some(entry), _) if entry.fingerprint == fingerprint => return Encoded::Unchanged,
        (Some(entry), Some(before)) if entry.fingerprint == key.fingerprint(before) => {
            frames_to_keep(entry, differing_pages(block, before))
        }
        _ => Vec::new(),
    };
    let missing = kept.iter().fold(pages, |mask, frame| mask & !frame.used);
    let new = (missing != 0).then(|| (missing, encoder.encode(block, missing)));
    Encoded::Changed { fingerprint, kept, new }
}

/// A frame is dropped once less than half of it is in use, which bounds the wasted space.
fn frames_to_keep(entry: &Entry, changed: u16) -> Vec<Frame> {
    let frames = entry.frames.iter().map(|frame| Frame { used: frame.used & !changed, ..*frame });
    let mut kept: Vec<Frame> =
        frames.filter(|frame| 2 * frame.used.count_ones() >= frame.stored.count_ones()).collect();
    // The pages of the smallest frames join the new one.
    kept.sort_by_key(|frame| std::cmp::Reverse(frame.used.count_ones()));
    kept.truncate(MAX_FRAMES - 1);
    kept
}
