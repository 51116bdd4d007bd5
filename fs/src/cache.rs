//! Fills the cache from the disk, on demand (`load`) and speculatively (`prefetch`). The cached
//! data and its eviction are in `state::cache`.

pub(crate) mod load;
