//! The simulator's integration tests. They share one binary, because linking each takes longer than
//! running the tests.

mod blockstore;
mod engine;
mod lockservice;
mod raft;
mod whole_clusters;

/// With the C library's allocator, these tests spend a fifth of their time on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
