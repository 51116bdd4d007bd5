//! The messages between mounts, in protobuf encoding.

pub(crate) mod append;
pub(crate) mod loan;

use bytes::Bytes;
use prost::Message;

use self::{
    append::Append,
    loan::{Borrow, Recall},
};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(oneof = "Body", tags = "1, 2, 3, 4")]
    pub body: Option<Body>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Body {
    /// Asks the holder of an inode's lock for a loan. The reply is a [`loan::Loans`].
    #[prost(message, tag = "1")]
    Borrow(Borrow),
    /// Ends loans. The empty reply confirms that the borrower's kernel has dropped their contents,
    /// and that the borrower holds the open locks that it needs.
    #[prost(message, tag = "2")]
    Recall(Recall),
    /// Asks a lender to commit its journal before the empty reply.
    #[prost(message, tag = "3")]
    Commit(()),
    /// Asks the holder of a file's lock to append a record.
    #[prost(message, tag = "4")]
    Append(Append),
}

impl Body {
    pub(super) fn encode_request(self) -> Bytes {
        Request { body: Some(self) }.encode_to_vec().into()
    }
}

/// Whether the reply to a request is worth the session of a silent mount.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// A call waits for the reply.
    Awaited,
    /// Nothing waits for the reply until this mount's session is about to end.
    Background,
}
