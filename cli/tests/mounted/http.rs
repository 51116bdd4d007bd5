//! A minimal HTTP client, for the dashboard and the endpoints of servers.

use std::{
    io::{Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
};

/// Fetches `path` from `http://HOST:PORT/BASE/` or `unix:PATH`. Returns the status code and the body.
pub(crate) fn get(server: &str, path: &str) -> Result<(u16, String), String> {
    let response = match server.strip_prefix("unix:") {
        Some(socket) => UnixStream::connect(socket).and_then(|stream| exchange(stream, path)),
        None => {
            let rest = server.trim_start_matches("http://").trim_end_matches('/');
            let (host, base) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            TcpStream::connect(host).and_then(|stream| exchange(stream, &format!("{base}{path}")))
        }
    };
    let response = response.map_err(|error| format!("{server}{path}: {error}"))?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("the response is incomplete")?;
    Ok((head[9..12].parse().unwrap(), body.to_owned()))
}

fn exchange(mut stream: impl Read + Write, path: &str) -> std::io::Result<String> {
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Waits until `path` has the status `code`, and returns the body.
pub(crate) fn await_code(server: &str, path: &str, code: u16) -> String {
    crate::harness::eventually(|| match get(server, path)? {
        (found, body) if found == code => Ok(body),
        other => Err(format!("{server}{path}: {other:?}")),
    })
}

/// The value of `series` in the Prometheus text `metrics`.
pub(crate) fn value(metrics: &str, series: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}
