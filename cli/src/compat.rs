//! Deprecated aliases for names that an earlier release exported.

#[doc(hidden)]
#[deprecated(note = "renamed to `JobRegistry`")]
pub type Programs = mapreduce::JobRegistry;
