//! The result of one check.

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    /// Something works less well than it could.
    Warning,
    /// Something does not work.
    Error,
}

#[derive(Debug, Serialize)]
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) level: Level,
    /// What was found.
    pub(super) detail: String,
    pub(super) remedy: Option<String>,
}

impl Check {
    pub(super) fn ok(name: &'static str, detail: impl Into<String>) -> Self {
        Self { name, level: Level::Ok, detail: detail.into(), remedy: None }
    }

    pub(super) fn warning(self, remedy: impl Into<String>) -> Self {
        Self { level: Level::Warning, remedy: Some(remedy.into()), ..self }
    }

    pub(super) fn warning_if(self, condition: bool, remedy: &str) -> Self {
        if condition { self.warning(remedy) } else { self }
    }

    pub(super) fn error(self, remedy: impl Into<String>) -> Self {
        Self { level: Level::Error, ..self.warning(remedy) }
    }
}
