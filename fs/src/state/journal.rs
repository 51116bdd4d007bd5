//! Journal state.

pub(crate) mod blocks;
pub(crate) mod inline;
