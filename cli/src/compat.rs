//! Aliases for the items of earlier releases.

#[doc(hidden)]
#[deprecated(note = "renamed to `JobRegistry`")]
pub type Programs = mapreduce::JobRegistry;
