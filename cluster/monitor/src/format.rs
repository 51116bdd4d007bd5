//! Formats quantities, in the same way for the terminal and the dashboard.

/// For example, `1.50 GiB`.
#[must_use]
pub fn bytes(count: u64) -> String {
    indicatif::BinaryBytes(count).to_string()
}

/// For example, `1.50 MiB/s`.
#[must_use]
pub fn throughput(bytes_per_second: f64) -> String {
    format!("{}/s", bytes(bytes_per_second as u64))
}

/// A number with a decimal only if it is small, for example `0.5` or `1200`.
#[must_use]
pub fn rate(per_second: f64) -> String {
    let decimals = usize::from(per_second > 0.0 && per_second < 10.0);
    format!("{per_second:.decimals$}")
}

/// For example, `250 us`, `1.2 ms` or `3.0 s`. A dash stands for `None`.
#[must_use]
pub fn latency(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".to_owned(),
        Some(seconds) if seconds < 1e-3 => format!("{:.0} us", seconds * 1e6),
        Some(seconds) if seconds < 1.0 => format!("{} ms", rate(seconds * 1e3)),
        Some(seconds) => format!("{} s", rate(seconds)),
    }
}

/// For example, `45 s`, `3 min`, `2 h 5 min` or `3 days`.
#[must_use]
pub fn time_span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        172_800.. => format!("{} days", seconds / 86_400),
        _ => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
    }
}

/// For example, `1 volume` or `2 volumes`.
#[must_use]
pub fn count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// For example, `97%`. A dash stands for `None`.
#[must_use]
pub fn percent(share: Option<f64>) -> String {
    share.map_or_else(|| "-".to_owned(), |share| format!("{:.0}%", share * 100.0))
}
