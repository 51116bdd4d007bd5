//! The result of one check.

use serde::Serialize;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing is wrong.
    Ok,
    /// Something works less well than it could.
    Warning,
    /// Something does not work.
    Error,
}

/// A finding, and its remedy.
#[derive(Debug, Serialize)]
pub struct Check {
    /// What was checked.
    pub name: &'static str,
    /// The severity.
    pub level: Level,
    /// What was found.
    pub detail: String,
    /// What to do, unless nothing is wrong.
    pub remedy: Option<String>,
}

impl Check {
    /// A check that has passed.
    pub fn ok(name: &'static str, detail: impl Into<String>) -> Self {
        Self { name, level: Level::Ok, detail: detail.into(), remedy: None }
    }

    /// Turns this into a warning.
    pub fn warning(self, remedy: impl Into<String>) -> Self {
        Self { level: Level::Warning, remedy: Some(remedy.into()), ..self }
    }

    /// Turns this into a warning if `condition` holds.
    pub fn warning_if(self, condition: bool, remedy: &str) -> Self {
        if condition { self.warning(remedy) } else { self }
    }

    /// Turns this into an error.
    pub fn error(self, remedy: impl Into<String>) -> Self {
        Self { level: Level::Error, ..self.warning(remedy) }
    }
}
