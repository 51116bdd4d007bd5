//! Record append: the holder of a file's lock appends for other mounts.
//! `docs/internals/record-append.md` has the protocol, and `sharing::appends` performs its I/O.

pub(crate) mod forwarded;
pub(crate) mod served;
