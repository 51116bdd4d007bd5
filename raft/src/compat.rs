//! Deprecated aliases for names that an earlier release exported.

impl crate::Bug {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `description`")]
    #[must_use]
    pub const fn what(self) -> &'static str {
        self.description()
    }
}
