//! Little-endian integer accessors for byte slices.
//!
//! The `get_*` and `put_*` functions are for blocks whose length has already been checked.
//! [`Cursor`] is for variable-length records and checks every read.

use super::Damaged;

macro_rules! number {
    ($get:ident, $put:ident, $type:ty) => {
        #[doc = concat!("Reads the `", stringify!($type), "` at offset `at`, which must be in bounds.")]
        #[must_use]
        pub fn $get(bytes: &[u8], at: usize) -> $type {
            const N: usize = size_of::<$type>();
            let mut raw = [0; N];
            raw.copy_from_slice(&bytes[at..at + N]);
            <$type>::from_le_bytes(raw)
        }

        #[doc = concat!("Writes a `", stringify!($type), "` at offset `at`, which must be in bounds.")]
        pub fn $put(bytes: &mut [u8], at: usize, value: $type) {
            bytes[at..at + size_of::<$type>()].copy_from_slice(&value.to_le_bytes());
        }
    };
}

number!(get_u16, put_u16, u16);
number!(get_u32, put_u32, u32);
number!(get_u64, put_u64, u64);
number!(get_i64, put_i64, i64);
number!(get_u128, put_u128, u128);

/// Reads consecutive fields, with bounds checks.
#[derive(Clone, Debug)]
pub struct Cursor<'a> {
    rest: &'a [u8],
    what: &'static str,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor at the start of `bytes`. `what` is the error text for a truncated input.
    #[must_use]
    pub const fn new(bytes: &'a [u8], what: &'static str) -> Self {
        Self { rest: bytes, what }
    }

    /// Reads the next `length` bytes.
    ///
    /// # Errors
    /// If the input is too short.
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], Damaged> {
        let (field, rest) = self.rest.split_at_checked(length).ok_or(Damaged(self.what))?;
        self.rest = rest;
        Ok(field)
    }

    /// Reads a `u8`.
    ///
    /// # Errors
    /// If the input is too short.
    pub fn u8(&mut self) -> Result<u8, Damaged> {
        Ok(self.take(1)?[0])
    }

    /// Reads a `u16`.
    ///
    /// # Errors
    /// If the input is too short.
    pub fn u16(&mut self) -> Result<u16, Damaged> {
        Ok(get_u16(self.take(2)?, 0))
    }

    /// Reads a `u32`.
    ///
    /// # Errors
    /// If the input is too short.
    pub fn u32(&mut self) -> Result<u32, Damaged> {
        Ok(get_u32(self.take(4)?, 0))
    }

    /// Reads a `u64`.
    ///
    /// # Errors
    /// If the input is too short.
    pub fn u64(&mut self) -> Result<u64, Damaged> {
        Ok(get_u64(self.take(8)?, 0))
    }

    /// The unread bytes.
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }
}
