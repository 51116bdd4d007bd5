//! A metadata page that holds opaque bytes of one inode: a long symlink target or extended
//! attributes.

use blockstore::PAGE;

use super::{
    Damaged,
    bytes::{get_u16, put_u16},
    version::{HEADER_BYTES, Kind, Version, read_header, write_header},
};

const LENGTH: usize = HEADER_BYTES;
const TEXT: usize = HEADER_BYTES + 8;
const END: usize = PAGE as usize;

/// The number of payload bytes that fit in a page.
pub const TEXT_CAPACITY: usize = END - TEXT;

/// A metadata page with an opaque payload.
#[derive(Clone, PartialEq, Eq)]
pub struct TextPage {
    page: Box<[u8; END]>,
}

impl TextPage {
    /// A page that holds `text`, truncated to [`TEXT_CAPACITY`].
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        let mut page = Box::new([0; END]);
        write_header(page.as_mut_slice(), Kind::Text, Version::ZERO);
        let length = text.len().min(TEXT_CAPACITY);
        put_u16(page.as_mut_slice(), LENGTH, length as u16);
        page[TEXT..TEXT + length].copy_from_slice(&text[..length]);
        Self { page }
    }

    /// Decodes `page`. A page that was never written, or belonged to a freed extent, decodes as
    /// empty.
    ///
    /// # Errors
    /// If `page` is not a well-formed text page.
    pub fn decode(page: &[u8]) -> Result<Self, Damaged> {
        let page: Box<[u8; END]> =
            Box::new(page.try_into().map_err(|_| Damaged("text page: wrong length"))?);
        match read_header(page.as_slice())? {
            None => return Ok(Self::of(&[])),
            Some((Kind::Freed, version)) => {
                let mut empty = Self::of(&[]);
                empty.set_version(version);
                return Ok(empty);
            }
            Some((Kind::Text, _)) => {}
            Some(_) => return Err(Damaged("text page: wrong block type")),
        }
        if usize::from(get_u16(page.as_slice(), LENGTH)) > TEXT_CAPACITY {
            return Err(Damaged("text page: payload exceeds the page"));
        }
        Ok(Self { page })
    }

    /// The payload.
    #[must_use]
    pub fn text(&self) -> &[u8] {
        &self.page[TEXT..TEXT + usize::from(get_u16(self.page.as_slice(), LENGTH))]
    }

    /// The encoded page.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.page.as_slice()
    }

    /// Sets the metadata version.
    pub fn set_version(&mut self, version: Version) {
        write_header(self.page.as_mut_slice(), Kind::Text, version);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_round_trip_and_corruption(
            text in prop::collection::vec(any::<u8>(), 0..5000), at in 0..END, byte: u8,
        ) {
            let mut page = TextPage::of(&text);
            page.set_version(Version { grant: 3, counter: 4 });
            let decoded = TextPage::decode(page.bytes()).unwrap();
            prop_assert_eq!(decoded.text(), &text[..text.len().min(TEXT_CAPACITY)]);
            let mut noise = page.bytes().to_vec();
            noise[at] ^= byte;
            if let Ok(page) = TextPage::decode(&noise) {
                prop_assert!(page.text().len() <= TEXT_CAPACITY);
            }
        }
    }

    #[test]
    fn unwritten_page_is_empty() {
        assert_eq!(TextPage::decode(&[0; END]).unwrap().text(), b"");
        assert!(TextPage::decode(&[0; 100]).is_err());
    }
}
