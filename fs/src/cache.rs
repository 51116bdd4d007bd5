//! Fills the cache from the disk (`load`), and reads file data from it (`read`). The cached data
//! and its eviction are in `cache::state`.

pub(crate) mod load;
pub(crate) mod read;
pub(crate) mod state;
