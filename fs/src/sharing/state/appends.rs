//! Record append: the holder of a file's lock appends for other mounts.
//! `docs/internals/sharing.md#record-append` has the protocol, and `sharing::appends` performs its I/O.

pub(crate) mod forwarded;
pub(crate) mod served;
