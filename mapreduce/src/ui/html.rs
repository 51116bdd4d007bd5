//! Renders the status and log pages. The pages contain no scripts, and the status page reloads
//! itself every second while the job runs. Links start with `base`, the URL path of the job's page,
//! which ends with a slash.

use std::fmt::Write as _;

use crate::{
    error::Error,
    protocol::{
        progress::{EXCLUDED_WORKER_REASON, JobStatus, Phase},
        query::Log,
    },
};

const STYLE: &str = "body{font:14px/1.5 system-ui,sans-serif;margin:2rem auto;max-width:60rem;padding:0 1rem;color:#222}\
h1{font-size:1.3rem}h2{font-size:1rem;margin-top:1.6rem}table{border-collapse:collapse;width:100%}\
td,th{text-align:left;padding:.2rem .6rem;border-bottom:1px solid #ddd;vertical-align:top}\
pre{white-space:pre-wrap;margin:0}progress{width:100%;height:.8rem}svg{width:100%;height:8rem;background:#f6f6f6}\
body{overflow-wrap:anywhere}.n{white-space:nowrap;text-align:right}\
@media(prefers-color-scheme:dark){:root{color-scheme:dark}body{color:#e6e6e6}\
td,th{border-color:#333}svg{background:#1e1e1e}polyline{stroke:#e58cc5}}";

/// Escapes text for HTML element content and double-quoted attributes.
fn escape(raw: &str) -> String {
    raw.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn format_bytes(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{:.1} KiB", bytes as f64 / 1024.0),
        _ => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
    }
}

/// The start of every page. `refresh` is an optional meta refresh tag.
fn head(view: &JobStatus, refresh: &str) -> String {
    let title = format!("{} {}", escape(&view.name), escape(&view.id));
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">{refresh}<title>{title}</title><style>{STYLE}</style></head><body><h1>{title}</h1>"
    )
}

/// The page with a job's standard error logs, or with one attempt's if `label` is not empty.
pub(super) fn logs(view: &JobStatus, base: &str, label: &str, logs: &[Log]) -> String {
    let mut page = head(view, "");
    if logs.is_empty() {
        let who = if label.is_empty() { "The programs".to_owned() } else { escape(label) };
        let _ = write!(page, "<p>{who} wrote nothing to standard error.</p>");
    }
    for log in logs {
        let (label, place) = (escape(&log.label), escape(&log.place.0));
        let stderr = escape(&String::from_utf8_lossy(&log.text));
        let _ = write!(page, "<h2 id=\"{label}\">{label} on {place}</h2><pre>{stderr}</pre>");
    }
    page + &back_link(base)
}

/// The page shown when the logs cannot be fetched.
pub(super) fn failed(view: &JobStatus, base: &str, error: &Error) -> String {
    format!("{}<p>{}</p>{}", head(view, ""), escape(&error.to_string()), back_link(base))
}

/// The end of a log page.
fn back_link(base: &str) -> String {
    format!("<p><a href=\"{base}\">Back to the job</a></p></body></html>")
}

/// A link to an attempt's log.
fn log(base: &str, label: &str) -> String {
    format!("<a href=\"{base}logs/{}\">log</a>", escape(label))
}

/// The status page of a job.
pub(super) fn page(view: &JobStatus, base: &str) -> String {
    let progress = &view.progress;
    let mut page = String::new();
    let over = matches!(progress.phase, Phase::Done | Phase::Failed);
    let refresh = if over { "" } else { "<meta http-equiv=\"refresh\" content=\"1\">" };
    // Writing to a string cannot fail.
    let _ = write!(
        page,
        "{}<p>{:?} after {:.1} s; output in {}</p>{}{}",
        head(view, refresh),
        progress.phase,
        progress.elapsed.as_secs_f64(),
        escape(&view.output),
        bar("Maps", progress.maps),
        bar("Reduces", progress.reduces)
    );
    let eta = progress.eta.map_or(String::new(), |eta| format!(", about {} s left", eta.as_secs()));
    let _ = write!(
        page,
        "<p>{} of {} read, {}/s{eta}; {} workers, {} failed attempts, {} stragglers, {} backup attempts, {} records and {} key groups skipped</p>",
        format_bytes(progress.bytes.0),
        format_bytes(progress.bytes.1),
        format_bytes(progress.bytes_per_second),
        progress.workers,
        progress.failures,
        progress.stragglers,
        progress.backups,
        view.skipped,
        view.skipped_groups
    );
    rates(view, &mut page);
    attempts(view, base, &mut page);
    failures(view, base, &mut page);
    lost(view, &mut page);
    skips(view, &mut page);
    counters(view, &mut page);
    let _ = write!(
        page,
        "<p><a href=\"{base}logs\">All logs</a>, <a href=\"{base}view.json\">Status as JSON</a></p></body></html>",
    );
    page
}

fn bar(name: &str, (done, all): (u32, u32)) -> String {
    format!(
        "<p>{name} {done} of {all}<br><progress value=\"{done}\" max=\"{}\"></progress></p>",
        all.max(1)
    )
}

/// Draws the input rate over time.
fn rates(view: &JobStatus, page: &mut String) {
    let peak = view.rates.iter().copied().max().unwrap_or(0);
    if view.rates.len() < 2 || peak == 0 {
        return;
    }
    let width = view.rates.len() - 1;
    let point = |(at, rate): (usize, &u64)| {
        format!(
            "{:.1},{:.1}",
            at as f64 * 600.0 / width as f64,
            98.0 - *rate as f64 * 95.0 / peak as f64
        )
    };
    let points: Vec<_> = view.rates.iter().enumerate().map(point).collect();
    let _ = write!(
        page,
        "<h2>Input rate (peak {}/s, over {} s)</h2><svg viewBox=\"0 0 600 100\" preserveAspectRatio=\"none\"><polyline fill=\"none\" stroke=\"#7a1f5c\" stroke-width=\"2\" points=\"{}\"/></svg>",
        format_bytes(peak),
        (view.rate_every * width as u32).as_secs(),
        points.join(" ")
    );
}

fn attempts(view: &JobStatus, base: &str, page: &mut String) {
    if view.attempts.is_empty() {
        return;
    }
    page.push_str(
        "<h2>Running</h2><table><tr><th>Task<th>Attempt<th>Worker<th>Progress<th>Time<th>Status<th></tr>",
    );
    for attempt in &view.attempts {
        let _ = write!(
            page,
            "<tr><td>{}<td>{}<td>{}<td>{:.1} %<td>{:.1} s<td>{}<td>{}</tr>",
            escape(&attempt.task),
            attempt.attempt,
            escape(&attempt.worker),
            f64::from(attempt.thousandths) / 10.0,
            attempt.since.as_secs_f64(),
            escape(&attempt.status),
            log(base, &attempt.label)
        );
    }
    page.push_str("</table>");
}

fn failures(view: &JobStatus, base: &str, page: &mut String) {
    if view.failures.is_empty() {
        return;
    }
    page.push_str(
        "<h2>Latest failures</h2><table><tr><th>Task<th>Attempt<th>Worker<th>Error<th></tr>",
    );
    for failure in &view.failures {
        let _ = write!(
            page,
            "<tr><td>{}<td>{}<td>{}<td><pre>{}</pre><td>{}</tr>",
            escape(&failure.task),
            failure.attempt,
            escape(&failure.worker),
            escape(&failure.reason),
            log(base, &failure.label)
        );
    }
    page.push_str("</table>");
}

fn lost(view: &JobStatus, page: &mut String) {
    if view.lost.is_empty() && view.aside.is_empty() {
        return;
    }
    page.push_str("<h2>Lost and excluded workers</h2><table><tr><th>Worker<th>Reason</tr>");
    for lost in &view.lost {
        let _ = write!(page, "<tr><td>{}<td>{}</tr>", escape(&lost.worker), escape(&lost.reason()));
    }
    for worker in &view.aside {
        let _ = write!(page, "<tr><td>{}<td>{EXCLUDED_WORKER_REASON}</tr>", escape(worker));
    }
    page.push_str("</table>");
}

fn skips(view: &JobStatus, page: &mut String) {
    if view.skips.is_empty() {
        return;
    }
    page.push_str(
        "<h2>Skipped records and key groups</h2><table><tr><th>Task<th>Skipped<th>Error</tr>",
    );
    for skip in &view.skips {
        let (task, reason) = (escape(&skip.task), escape(&skip.reason));
        let _ = write!(page, "<tr><td>{task}<td>{}<td><pre>{reason}</pre></tr>", skip.describe());
    }
    page.push_str("</table>");
}

fn counters(view: &JobStatus, page: &mut String) {
    page.push_str("<h2>Counters</h2><table>");
    for (group, name, value) in view.counters.iter() {
        let _ =
            write!(page, "<tr><td>{}<td>{}<td class=n>{value}</tr>", escape(group), escape(name));
    }
    page.push_str("</table>");
}
