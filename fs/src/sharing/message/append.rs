//! The messages of record append.

use bytes::Bytes;
use prost::Message;

use crate::{
    layout::geometry::{MAX_JOURNAL_SLOTS, MAX_SIZE},
    sharing::state::appends::served::Outcome,
};

/// A record for the end of a file. With an empty record, only asks for the holder's journal slot.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Append {
    #[prost(uint64, tag = "1")]
    pub ino: u64,
    #[prost(uint32, tag = "2")]
    pub generation: u32,
    /// The appender's journal slot.
    #[prost(uint32, tag = "3")]
    pub slot: u32,
    /// With `sequence`, the [`crate::layout::receipt::AppendId`].
    #[prost(uint64, tag = "4")]
    pub grant: u64,
    #[prost(uint64, tag = "5")]
    pub sequence: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub record: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Reply {
    #[prost(oneof = "Status", tags = "1, 2, 3, 4, 5")]
    status: Option<Status>,
    #[prost(bool, tag = "6")]
    is_busy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Oneof)]
enum Status {
    #[prost(uint32, tag = "1")]
    Slot(u32),
    #[prost(uint64, tag = "2")]
    Offset(u64),
    #[prost(message, tag = "3")]
    Moving(()),
    #[prost(message, tag = "4")]
    Refused(()),
    /// Whether the disk is full.
    #[prost(bool, tag = "5")]
    Failed(bool),
}

impl Reply {
    pub(crate) const fn with_slot(slot: u32) -> Self {
        Self { status: Some(Status::Slot(slot)), is_busy: false }
    }

    pub(crate) fn slot(&self) -> Option<u32> {
        let Some(Status::Slot(slot)) = self.status else { return None };
        (slot < MAX_JOURNAL_SLOTS).then_some(slot)
    }

    /// An invalid reply counts as a failure, after which the record may be in the file.
    pub(crate) const fn outcome(&self) -> Outcome {
        match self.status {
            Some(Status::Offset(offset)) if offset < MAX_SIZE => {
                Outcome::Appended { offset, is_busy: self.is_busy }
            }
            Some(Status::Moving(())) => Outcome::Moving,
            Some(Status::Refused(())) => Outcome::Refused,
            Some(Status::Failed(is_disk_full)) => Outcome::Failed { is_disk_full },
            _ => Outcome::Failed { is_disk_full: false },
        }
    }
}

impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Self {
        let status = match outcome {
            Outcome::Appended { offset, .. } => Status::Offset(offset),
            Outcome::Moving => Status::Moving(()),
            Outcome::Refused => Status::Refused(()),
            Outcome::Failed { is_disk_full } => Status::Failed(is_disk_full),
        };
        let is_busy = matches!(outcome, Outcome::Appended { is_busy: true, .. });
        Self { status: Some(status), is_busy }
    }
}
