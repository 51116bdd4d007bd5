//! Where extended attributes are stored: in the inode's first xattr page if they fit there, and
//! otherwise in its overflow extent. An inode keeps both until it is freed.

use std::ops::Range;

use blockstore::{Offset, PAGE};

use crate::{
    cache::state::entry::Content,
    error::Error,
    layout::{
        Damaged,
        features::Features,
        geometry::{Extent, InodeNo},
        text::{TEXT_CAPACITY, TextPage},
        xattrs::{
            self, Xattrs,
            overflow::{self, INDEX_PAGES, Index, MAX_INLINE, Value, page_address},
        },
    },
    txn::{Need, Stop, Tx},
};

/// The most bytes of all names of an inode, each with a terminator: Linux's `XATTR_LIST_MAX`.
/// Beyond this, `listxattr(2)` would fail.
const MAX_LIST: usize = 64 << 10;

impl Tx<'_> {
    /// The value of attribute `name`.
    pub(in crate::ops) fn xattr(
        &mut self,
        ino: InodeNo,
        name: &[u8],
    ) -> Result<Option<Vec<u8>>, Stop> {
        if !self.live(ino)?.has_xattrs() {
            return Ok(None);
        }
        if let Some(value) = self.first_page(ino)?.remove(name) {
            return Ok(Some(value));
        }
        let Some((extent, value)) = self.overflow_entry(ino, name)? else { return Ok(None) };
        let length = match value {
            Value::Inline(value) => return Ok(Some(value)),
            Value::Pages { length, .. } => length as usize,
        };
        let mut bytes = Vec::with_capacity(length);
        for page in value.pages() {
            bytes.extend_from_slice(self.text(page_address(extent, page), ino.lock())?.text());
        }
        if bytes.len() != length {
            return Err(Damaged("xattr value: wrong length").into());
        }
        Ok(Some(bytes))
    }

    /// Whether attribute `name` exists. Reads no value pages.
    pub(super) fn has_xattr(&mut self, ino: InodeNo, name: &[u8]) -> Result<bool, Stop> {
        Ok(self.first_page(ino)?.contains_key(name) || self.overflow_entry(ino, name)?.is_some())
    }

    /// The value pages of attribute `name` that are not in memory.
    pub(super) fn uncached_pages(
        &mut self,
        ino: InodeNo,
        name: &[u8],
    ) -> Result<Vec<Offset>, Stop> {
        let Some((extent, value)) = self.overflow_entry(ino, name)? else { return Ok(Vec::new()) };
        let uncached = |at: &Offset| {
            !self.state.cache.has_page(*at) && self.state.journal.image(*at).is_none()
        };
        Ok(value.pages().map(|page| page_address(extent, page)).filter(uncached).collect())
    }

    /// The names of all attributes, sorted.
    pub(super) fn xattr_names(&mut self, ino: InodeNo) -> Result<Vec<Vec<u8>>, Stop> {
        let mut names: Vec<Vec<u8>> = self.first_page(ino)?.into_keys().collect();
        if let Some(extent) = self.inode(ino)?.xattr_overflow {
            names.extend(self.index(ino, extent)?.0.0.into_keys());
            names.sort_unstable();
        }
        Ok(names)
    }

    /// Sets attribute `name`, or with `None` removes it. May require [`Features::LARGE_XATTRS`].
    pub(crate) fn put_xattr(
        &mut self,
        ino: InodeNo,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), Stop> {
        self.prepare_change()?;
        let now = self.now();
        let inode = self.inode_mut(ino)?;
        // These describe the data, as the ETag of an S3 object does.
        match name.starts_with(b"user.") {
            true => inode.set_ctime(now, now),
            false => inode.touch_attributes(now),
        }
        let mut first = self.first_page(ino)?;
        let mut changed = first.remove(name).is_some();
        let mut overflows = None;
        if let Some(value) = value {
            first.insert(name.to_vec(), value.to_vec());
            if xattrs::encode(&first).is_some() {
                changed = true;
            } else {
                first.remove(name);
                overflows = Some(value);
            }
        }
        if changed {
            self.put_first_page(ino, &first)?;
        }
        if overflows.is_none() && self.inode(ino)?.xattr_overflow.is_none() {
            return Ok(());
        }
        let index = self.put_overflow(ino, name, overflows)?;
        let list: usize = first.keys().chain(index.0.keys()).map(|name| name.len() + 1).sum();
        if list > MAX_LIST { Err(Error::NoSpace.into()) } else { Ok(()) }
    }

    fn first_page(&mut self, ino: InodeNo) -> Result<Xattrs, Stop> {
        let Some(extent) = self.live(ino)?.xattrs else { return Ok(Xattrs::new()) };
        Ok(xattrs::decode(self.text(extent.address(), ino.lock())?.text())?)
    }

    fn put_first_page(&mut self, ino: InodeNo, all: &Xattrs) -> Result<(), Stop> {
        let page = TextPage::of(&xattrs::encode(all).ok_or(Error::NoSpace)?);
        if let Some(extent) = self.inode(ino)?.xattrs {
            *self.text_mut(extent.address(), ino.lock())? = page;
        } else {
            let extent = self.allocate_extent(0)?;
            self.inode_mut(ino)?.xattrs = Some(extent);
            self.create_page(extent.address(), ino.lock(), Content::Text(page));
        }
        Ok(())
    }

    fn overflow_entry(
        &mut self,
        ino: InodeNo,
        name: &[u8],
    ) -> Result<Option<(Extent, Value)>, Stop> {
        let Some(extent) = self.live(ino)?.xattr_overflow else { return Ok(None) };
        let (mut index, _) = self.index(ino, extent)?;
        Ok(index.0.remove(name).map(|value| (extent, value)))
    }

    /// The index of the overflow extent, and the text of its pages.
    fn index(&mut self, ino: InodeNo, extent: Extent) -> Result<(Index, Vec<Vec<u8>>), Stop> {
        let mut pages = Vec::new();
        for page in 0..INDEX_PAGES {
            let text = self.text(page_address(extent, page), ino.lock())?.text();
            pages.push(text.to_vec());
            if text.len() < TEXT_CAPACITY {
                return Ok((Index::decode(&pages.concat())?, pages));
            }
        }
        Err(Damaged("xattr index: no last page").into())
    }

    /// Sets or removes `name` in the overflow extent. Returns the new index.
    fn put_overflow(
        &mut self,
        ino: InodeNo,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result<Index, Stop> {
        let (extent, (mut index, old_pages)) = match self.inode(ino)?.xattr_overflow {
            Some(extent) => (extent, self.index(ino, extent)?),
            None => {
                self.require(Features::LARGE_XATTRS)?;
                let extent = self.allocate_extent(overflow::CLASS)?;
                self.inode_mut(ino)?.xattr_overflow = Some(extent);
                (extent, Default::default())
            }
        };
        let replaced = index.0.remove(name).map_or(0..0, |old| old.pages());
        if let Some(value) = value {
            let stored = self.put_value(ino, extent, &index, replaced, value)?;
            index.0.insert(name.to_vec(), stored);
        }
        for (page, text) in (0..).zip(index.encode().ok_or(Error::NoSpace)?) {
            let old = old_pages.get(usize::from(page));
            if old != Some(&text) {
                self.put_page(ino, extent, page, &text, old.is_some());
            }
        }
        Ok(index)
    }

    /// Stores `value`, in the pages of the `replaced` value if they suffice.
    fn put_value(
        &mut self,
        ino: InodeNo,
        extent: Extent,
        index: &Index,
        replaced: Range<u16>,
        value: &[u8],
    ) -> Result<Value, Stop> {
        if value.len() <= MAX_INLINE {
            return Ok(Value::Inline(value.to_vec()));
        }
        let count = value.len().div_ceil(TEXT_CAPACITY) as u16;
        let in_place = replaced.len() >= count.into();
        let first =
            if in_place { replaced.start } else { index.find_free(count).ok_or(Error::NoSpace)? };
        // Values count as data: the reserve that a full disk has for metadata is not for them.
        let bytes = u64::from(count) * PAGE;
        if !in_place && !self.state.credit.covers(bytes) {
            return Err(Need::DataCredit(bytes).into());
        }
        for (page, text) in (first..).zip(value.chunks(TEXT_CAPACITY)) {
            self.put_page(ino, extent, page, text, in_place);
        }
        Ok(Value::Pages { first, length: value.len() as u32 })
    }

    /// Pages of the extent are always journaled whole: the extent is discarded with its inode, and
    /// a delta that is replayed onto a discarded page would leave an invalid block.
    fn put_page(&mut self, ino: InodeNo, extent: Extent, page: u16, text: &[u8], exists: bool) {
        let at = page_address(extent, page);
        let content = Content::Text(TextPage::of(text));
        if exists {
            self.overwrite(at, ino.lock(), content);
        } else {
            self.create_page(at, ino.lock(), content);
        }
    }
}
