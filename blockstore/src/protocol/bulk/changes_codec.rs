//! The encoding of the request for the differences between two views, and of its reply.

use crate::{
    changes::{ChangePage, ChangedChunk, ChangedRange, Comparison, Granularity, ListChanges},
    disk::{CHUNK, PAGE},
    ids::{ChainVersion, Group, Volume},
    pb,
};

pub(super) fn request(x: ListChanges) -> pb::ListChanges {
    pb::ListChanges {
        group: x.group.0,
        version: x.chain.0,
        from: x.comparison.from.map(|volume| volume.0),
        to: x.comparison.to.0,
        compare_pages: x.comparison.granularity == Granularity::Page,
        first_hash: x.first_hash,
        omits_shared: x.comparison.omits_shared,
    }
}

pub(super) fn from_request(x: pb::ListChanges) -> ListChanges {
    let granularity = if x.compare_pages { Granularity::Page } else { Granularity::Block };
    ListChanges {
        group: Group(x.group),
        chain: ChainVersion(x.version),
        comparison: Comparison {
            from: x.from.map(Volume),
            to: Volume(x.to),
            granularity,
            omits_shared: x.omits_shared,
        },
        first_hash: x.first_hash,
    }
}

pub(super) fn page(x: &ChangePage) -> pb::ChangePage {
    let range = |x: &ChangedRange| pb::ChangedRange {
        first_page: (x.offset % CHUNK / PAGE) as u32,
        pages: (x.length / PAGE) as u32,
        stored: x.is_stored,
    };
    let chunk = |x: &ChangedChunk| pb::ChangedChunk {
        number: x.number,
        ranges: x.ranges.iter().map(range).collect(),
    };
    pb::ChangePage { chunks: x.chunks.iter().map(chunk).collect(), last_hash: x.last_hash }
}

/// Returns `None` for an invalid message.
pub(super) fn from_page(x: &pb::ChangePage) -> Option<ChangePage> {
    let chunks = x.chunks.iter().map(from_chunk).collect::<Option<_>>()?;
    Some(ChangePage { chunks, last_hash: x.last_hash })
}

fn from_chunk(x: &pb::ChangedChunk) -> Option<ChangedChunk> {
    let start = x.number.checked_mul(CHUNK)?;
    let (mut ranges, mut end) = (Vec::new(), 0);
    for range in &x.ranges {
        let (offset, length) = (u64::from(range.first_page) * PAGE, u64::from(range.pages) * PAGE);
        if offset < end || length == 0 || offset + length > CHUNK {
            return None;
        }
        end = offset + length;
        ranges.push(ChangedRange::new(start + offset, length, range.stored));
    }
    (!ranges.is_empty()).then_some(ChangedChunk::new(x.number, ranges))
}
