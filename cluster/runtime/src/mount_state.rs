//! Whether a mount can serve, and what it has lost, as its daemon reports it to tools and monitors.

use metrics::{Snapshot, catalog};
use serde::{Deserialize, Serialize};

/// The value of the attribute [`fs::control::STATE`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountState {
    /// Whether calls are served.
    #[serde(flatten)]
    pub condition: Condition,
    /// The open descriptors that fail because their changes or locks were lost.
    pub failed_descriptors: u64,
    /// The number of files that have lost something since the mount began.
    pub lost_files_total: u64,
    /// The latest of those files, newest first.
    pub lost_files: Vec<LostFile>,
    /// The daemon's release. Earlier ones than 0.7.0 do not say.
    #[serde(default)]
    pub release: String,
    /// The local copies of files that this machine could not write to the cluster.
    #[serde(default)]
    pub unsaved_files: u64,
    /// How it serves readers that it cannot inspect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_path: Option<fs::ReadPath>,
    /// The capabilities that its daemon needs and lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_capabilities: Vec<String>,
}

/// Whether a mount serves calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum Condition {
    /// It does.
    #[default]
    Serving,
    /// Calls wait for the cluster. The mount continues by itself.
    Waiting {
        /// What it waits for, such as `the coordinators`.
        cause: String,
        /// For how long it has waited.
        seconds: u64,
    },
    /// Calls fail until the mount is replaced.
    Failed {
        /// The error.
        reason: String,
    },
}

/// A file that has lost something with a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostFile {
    /// The path from the root of the mount.
    pub path: String,
    /// What was lost.
    pub loss: String,
    /// The age of the loss.
    pub seconds_ago: u64,
    /// Whether a descriptor of the file still fails.
    pub is_open: bool,
}

impl Condition {
    /// Why the mount cannot serve, if it cannot.
    pub fn problem(&self) -> Option<String> {
        match self {
            Self::Serving => None,
            Self::Waiting { cause, .. } => Some(format!("waiting for {cause}")),
            Self::Failed { reason } => Some(format!("failed: {reason}")),
        }
    }

    /// Whether only a new mount helps.
    pub const fn has_failed(&self) -> bool {
        matches!(self, Self::Failed { .. })
    }

    /// Decodes the condition in a mount's report, which omits the length of a wait.
    #[must_use]
    pub fn of_report(report: &monitor::Report) -> Self {
        let Some(problem) = &report.not_ready else { return Self::Serving };
        let without = |prefix| problem.strip_prefix(prefix).unwrap_or(problem).to_owned();
        match report.metrics.number(&catalog::MOUNT_STATE, "waiting") > Some(0.0) {
            true => Self::Waiting { cause: without("waiting for "), seconds: 0 },
            false => Self::Failed { reason: without("failed: ") },
        }
    }
}

impl MountState {
    /// The risk of [`Self::missing_capabilities`], and its remedy.
    #[must_use]
    pub fn capability_warning(missing: &[String]) -> Option<(&'static str, String)> {
        let risk = "the daemon lacks capabilities, so programs that it cannot inspect can read zeros \
                    from a file that was just truncated, or win a race with another mount's chown";
        (!missing.is_empty()).then(|| (risk, format!("give the daemon {}", missing.join(" and "))))
    }

    pub(crate) fn collect_metrics(&self, into: &mut Snapshot) {
        for (state, is_current) in [
            ("serving", self.condition == Condition::Serving),
            ("waiting", matches!(self.condition, Condition::Waiting { .. })),
            ("failed", self.condition.has_failed()),
        ] {
            into.set_labeled(&catalog::MOUNT_STATE, state, is_current.into());
        }
        into.set(&catalog::MOUNT_LOST_FILES, self.lost_files_total);
        into.set(&catalog::MOUNT_UNSAVED_FILES, self.unsaved_files);
        into.set(&catalog::MOUNT_FAILED_DESCRIPTORS, self.failed_descriptors);
    }
}
