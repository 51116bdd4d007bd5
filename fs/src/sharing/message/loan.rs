//! The messages of loans.

use std::collections::BTreeMap;

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use lockservice::SessionId;
use prost::Message;
use world::Time;

use crate::{
    layout::{
        geometry::{INODE_BYTES, InodeNo, MAX_SIZE},
        hash::NameHash,
        inode::{FileType, InodeBlock},
    },
    sharing::state::loans::{
        Want,
        borrowed::{FilePart, FileSize, Loan, LoanId, Phase},
    },
    txn::{PageKind, decode_page},
};

/// An inode and a [`Want`]. `entries` and `length` are zero unless they apply.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Borrow {
    #[prost(uint64, tag = "1")]
    pub ino: u64,
    /// The hash of the first entry, or the offset of the data.
    #[prost(uint64, tag = "2")]
    from: u64,
    #[prost(uint32, tag = "3")]
    entries: u32,
    #[prost(uint32, tag = "4")]
    inodes: u32,
    #[prost(uint64, tag = "5")]
    length: u64,
}

impl Borrow {
    pub(crate) fn new(InodeNo(ino): InodeNo, want: Want) -> Self {
        let plain = Self { ino, ..Self::default() };
        match want {
            Want::Inode => plain,
            Want::Entries { from, count, inodes } => {
                Self { from: from.0, entries: count, inodes, ..plain }
            }
            Want::Data { offset, length } => Self { from: offset, length, ..plain },
        }
    }

    pub(crate) const fn want(&self) -> Want {
        match (self.entries, self.length) {
            (0, 0) => Want::Inode,
            (0, length) => Want::Data { offset: self.from, length },
            (count, _) => Want::Entries { from: NameHash(self.from), count, inodes: self.inodes },
        }
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Recall {
    #[prost(uint64, repeated, tag = "1")]
    pub inodes: Vec<u64>,
}

/// The requested inode, followed by others. Empty for a refusal.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Loans {
    #[prost(uint64, tag = "1")]
    pub term_micros: u64,
    #[prost(message, repeated, tag = "2")]
    pub inodes: Vec<LentInode>,
    /// A refusal that ends with a change that is in progress.
    #[prost(bool, tag = "3")]
    pub is_changing: bool,
    /// A refusal that lasts while a program uses the file.
    #[prost(bool, tag = "4")]
    pub is_in_use: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct LentInode {
    #[prost(uint64, tag = "1")]
    pub ino: u64,
    #[prost(uint64, tag = "2")]
    pub loan: u64,
    /// The inode in its on-disk format.
    #[prost(bytes = "bytes", tag = "3")]
    pub block: Bytes,
    /// The size of a regular file, with its unwritten data.
    #[prost(uint64, tag = "4")]
    pub size: u64,
    #[prost(uint64, tag = "5")]
    pub unallocated_pages: u64,
    #[prost(message, repeated, tag = "6")]
    pub pages: Vec<LentPage>,
    #[prost(uint64, tag = "7")]
    pub data_offset: u64,
    #[prost(bytes = "bytes", tag = "8")]
    pub data: Bytes,
}

/// A metadata page in its on-disk format, without trailing zeros.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct LentPage {
    #[prost(uint64, tag = "1")]
    pub address: u64,
    #[prost(bool, tag = "2")]
    pub is_text: bool,
    #[prost(bytes = "bytes", tag = "3")]
    pub bytes: Bytes,
}

impl LentInode {
    /// Returns `None` if a part is invalid.
    pub(crate) fn into_loan(self, lender: SessionId, until: Time) -> Option<(InodeNo, Loan)> {
        let ino = InodeNo(self.ino);
        let is_valid =
            ino.is_valid() && self.block.len() as u64 == INODE_BYTES && self.size <= MAX_SIZE;
        let inode = is_valid.then(|| InodeBlock::decode(&self.block).ok()?)??;
        let decode = |page: LentPage| {
            let mut bytes = [0; PAGE as usize];
            bytes.get_mut(..page.bytes.len())?.copy_from_slice(&page.bytes);
            let kind = if page.is_text { PageKind::Text } else { PageKind::Directory };
            Some((Offset(page.address), decode_page(&bytes, kind).ok()?))
        };
        let is_regular = inode.file_type() == Some(FileType::Regular);
        let loan = Loan {
            id: LoanId { lender, number: self.loan },
            until,
            phase: Phase::Active,
            inode,
            size: is_regular.then_some(FileSize {
                bytes: self.size,
                unallocated_pages: self.unallocated_pages.min(MAX_SIZE / PAGE),
            }),
            pages: self.pages.into_iter().map(decode).collect::<Option<BTreeMap<_, _>>>()?,
            data: FilePart { offset: self.data_offset, bytes: self.data },
        };
        Some((ino, loan))
    }
}
