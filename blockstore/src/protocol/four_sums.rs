//! The checksums of four pages at once. A page that is not in the processor's cache takes twice as long
//! by itself, because the processor does not prefetch across pages.

use crate::disk::PAGE;

const WORDS_PER_PAGE: usize = PAGE as usize / 8;

pub(super) type FourPages = [u8; 4 * PAGE as usize];

/// The CRC32C of each page, or `None` if the processor has no instruction for it.
pub(super) fn four_sums(pages: &FourPages) -> Option<[u32; 4]> {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") {
        #[expect(
            unsafe_code,
            reason = "the instruction is not in the baseline of the architecture"
        )]
        // SAFETY: the processor has the feature.
        return Some(unsafe { with_sse(pages.as_chunks().0) });
    }
    let _ = (pages, WORDS_PER_PAGE);
    None
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn with_sse(words: &[[u8; 8]]) -> [u32; 4] {
    use std::arch::x86_64::_mm_crc32_u64 as add;

    // Plain statements, so that lightly optimized builds are fast too.
    let ([mut a, mut b, mut c, mut d], mut at) = ([u64::from(u32::MAX); 4], 0);
    while at < WORDS_PER_PAGE {
        a = add(a, u64::from_le_bytes(words[at]));
        b = add(b, u64::from_le_bytes(words[at + WORDS_PER_PAGE]));
        c = add(c, u64::from_le_bytes(words[at + 2 * WORDS_PER_PAGE]));
        d = add(d, u64::from_le_bytes(words[at + 3 * WORDS_PER_PAGE]));
        at += 1;
    }
    [!(a as u32), !(b as u32), !(c as u32), !(d as u32)]
}

#[cfg(test)]
mod tests {
    use crate::protocol::message::{checksum, page_sums};

    #[test]
    fn sums_of_many_pages_equal_those_of_each_page() {
        let bytes: Vec<u8> =
            (0..20_000_u32).flat_map(|it| it.wrapping_mul(0x9e37_79b9).to_le_bytes()).collect();
        for (offset, sectors) in
            (0..9).flat_map(|sector| (0..90).map(move |count| (sector * 512, count)))
        {
            let (head, rest) =
                bytes[1..][..sectors * 512].split_at((4096 - offset % 4096).min(sectors * 512));
            let parts =
                std::iter::once(head).chain(rest.chunks(4096)).filter(|part| !part.is_empty());
            let expected: Vec<u32> = parts.map(checksum).collect();
            assert_eq!(page_sums(offset as u64, &bytes[1..][..sectors * 512]), expected);
        }
    }
}
