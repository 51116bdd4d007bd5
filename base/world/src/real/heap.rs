//! Controls how much memory the C library's allocator keeps. Other allocators than glibc's need no
//! control, or offer none.

/// Makes all threads allocate from one arena, unless the environment sets their number. Call this
/// before the process starts a thread.
///
/// Memory that is freed in one arena cannot serve a thread that uses another. A cache that
/// different threads fill in turn could otherwise take its full size in each arena.
pub fn use_one_arena() {
    #[cfg(target_env = "gnu")]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        #[expect(unsafe_code, reason = "only the C library has this call")]
        // SAFETY: the call takes no pointers, and only sets a parameter of the allocator.
        let _ = unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

/// Returns the allocator's free pages to the kernel. Allocations wait meanwhile.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    {
        #[expect(unsafe_code, reason = "only the C library has this call")]
        // SAFETY: the call takes no pointers, and locks each arena while it works on it.
        let _ = unsafe { libc::malloc_trim(0) };
    }
}

/// The resident memory of this process that no file backs. `None` without `/proc`.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    let memory = crate::procfs::Task::own().memory()?;
    Some(memory.resident.saturating_sub(memory.shared))
}
