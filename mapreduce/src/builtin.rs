//! The native jobs that ship with Plumeria, written against [`crate::api`].

mod distinct;
mod frequency;
mod grep;
mod index;
pub(crate) mod links;
mod sort;
mod urls;
mod vectors;
mod wordcount;

use crate::api::JobRegistry;

impl JobRegistry {
    /// The built-in jobs: `wordcount`, `grep`, `index`, `sort`, `urls`, `links` and `vectors`.
    #[must_use]
    pub fn builtin() -> Self {
        Self::default()
            .with("wordcount", frequency::job::<wordcount::Words>)
            .with("grep", grep::job)
            .with("index", index::job)
            .with("sort", sort::job)
            .with("urls", frequency::job::<urls::Urls>)
            .with("links", links::job)
            .with("vectors", vectors::job)
    }
}
