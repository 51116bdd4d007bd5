//! Selects and renders the pages of one job, for the job's own server and for the dashboard.

use super::html;
use crate::{
    error::Error,
    protocol::{
        peers::{Peers, WorkerAddress},
        progress::{JobStatus, Phase},
        query,
    },
};

const HTML: &str = "text/html; charset=utf-8";

/// The pages of one job.
pub struct JobPages<'a> {
    /// The URL path of the status page. It ends with a slash, and is not escaped.
    pub base: &'a str,
    /// The job's latest status.
    pub status: &'a JobStatus,
    /// The job's ID and the workers that have its logs; `None` until the job has started, and without
    /// the node's key.
    pub logs: Option<(u64, &'a Peers, &'a [WorkerAddress])>,
}

impl JobPages<'_> {
    /// Returns the media type and the contents of the page at `path` below the base.
    pub async fn render(&self, path: &str) -> Option<(&'static str, String)> {
        Some(match (path, path.strip_prefix("logs/")) {
            ("", _) => (HTML, html::page(self.status, self.base)),
            ("view.json", _) => ("application/json", serde_json::to_string(self.status).ok()?),
            ("logs", _) => (HTML, self.render_logs("").await),
            (_, label) => (HTML, self.render_logs(label?).await),
        })
    }

    /// Renders the log of the attempt `label`, or all logs if `label` is empty.
    async fn render_logs(&self, label: &str) -> String {
        let Some((job, peers, workers)) = self.logs else {
            if self.status.progress.phase == Phase::Planning {
                return html::logs(self.status, self.base, label, &[]);
            }
            let reason = "this page lacks the node's key; `plumeria mr logs` shows them".to_owned();
            return html::failed(self.status, self.base, &Error::Job(reason));
        };
        match query::logs(peers, workers, job).await {
            Ok(mut logs) => {
                logs.retain(|log| label.is_empty() || log.label == label);
                html::logs(self.status, self.base, label, &logs)
            }
            Err(error) => html::failed(self.status, self.base, &error),
        }
    }
}
