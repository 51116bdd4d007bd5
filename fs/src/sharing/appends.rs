//! Record append, as `docs/internals/record-append.md` describes it.

mod forward;
mod serve;

/// The longest record that is forwarded.
const MAX_RECORD_BYTES: usize = 64 << 10;
