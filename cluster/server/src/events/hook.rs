//! Hands a message to a program or a web server. No error shows an argument or a URL, which may be secret.

use std::{
    error::Error as _,
    fs::File,
    io::{Seek as _, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
    time::Duration,
};

use reqwest::{Url, header::CONTENT_TYPE, redirect};
use runtime::parent::{REPORT_ENV, TIED_ENV};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Pid, Signal, kill_process_group},
};
use world::World;

use super::message::Message;

/// How long one delivery may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Hook {
    Command { program: String, arguments: Vec<String> },
    Webhook(Url),
}

impl Hook {
    pub(super) fn new(
        command: Option<Vec<String>>,
        webhook: Option<String>,
    ) -> Result<Self, String> {
        match (command, webhook) {
            (Some(mut words), None) if !words.is_empty() => {
                Ok(Self::Command { program: words.remove(0), arguments: words })
            }
            (None, Some(url)) => {
                let url =
                    url.parse().ok().filter(|url: &Url| ["http", "https"].contains(&url.scheme()));
                url.map(Self::Webhook)
                    .ok_or_else(|| "webhook must be an http or https URL".to_owned())
            }
            _ => Err("set either command or webhook".to_owned()),
        }
    }

    pub(super) async fn deliver(&self, world: &World, message: &Message) -> Result<(), String> {
        let deliver = async {
            match self {
                Self::Command { program, arguments } => {
                    run(world, program, arguments, message).await
                }
                Self::Webhook(url) => post(url, message).await,
            }
        };
        let late = |_| Err(format!("the receiver has not finished within {} s", TIMEOUT.as_secs()));
        world.until(world.clock.now() + TIMEOUT, deliver).await.unwrap_or_else(late)
    }
}

/// Kills the program and what it has started, unless it has ended.
struct Running(Option<Child>);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            // A program that waits for a hung disk does not end at once.
            std::thread::spawn(move || child.wait());
        }
    }
}

async fn run(
    world: &World,
    program: &str,
    arguments: &[String],
    message: &Message,
) -> Result<(), String> {
    let mut command = Command::new(program);
    command.args(arguments).stdout(Stdio::null()).process_group(0);
    command
        .env("PLUMERIA_SUBJECT", &message.subject)
        .env("PLUMERIA_MESSAGE", message.json().to_string());
    for name in [REPORT_ENV, TIED_ENV, "NOTIFY_SOCKET", runtime::log_file::FILE_ENV] {
        command.env_remove(name);
    }
    let text = message.text.clone();
    let start = move || {
        // Unlike a pipe, a file needs no reader.
        let mut input = File::from(memfd_create("message", MemfdFlags::CLOEXEC)?);
        input.write_all(text.as_bytes()).and_then(|()| input.rewind())?;
        command.stdin(input).spawn().map(|child| Running(Some(child)))
    };
    let cannot = |error: std::io::Error| format!("cannot run the command: {error}");
    let mut running = world.blocking(start).await.map_err(cannot)?;
    while let Some(child) = &mut running.0 {
        match child.try_wait().map_err(cannot)? {
            None => world.clock.sleep(POLL_INTERVAL).await,
            Some(status) => {
                running.0 = None;
                if !status.success() {
                    return Err(format!("the command has failed with {status}"));
                }
            }
        }
    }
    Ok(())
}

#[expect(deprecated, reason = "the other provider needs a second cryptography library")]
async fn post(url: &Url, message: &Message) -> Result<(), String> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    // A redirect would turn the request into a GET, which succeeds without the message.
    let mut builder = reqwest::Client::builder().redirect(redirect::Policy::none());
    if url.scheme() == "http" {
        builder = builder.tls_certs_only([]);
    }
    let client = builder.user_agent(concat!("plumeria/", env!("CARGO_PKG_VERSION"))).build();
    let mut json = message.json();
    // Chat services take these characters for links and mentions.
    json["text"] =
        message.text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").into();
    let request =
        client.map_err(explain)?.post(url.clone()).header(CONTENT_TYPE, "application/json");
    let status = request.body(json.to_string()).send().await.map_err(explain)?.status();
    if status.is_success() {
        Ok(())
    } else {
        Err(format!("the webhook has answered with {status}"))
    }
}

fn explain(error: reqwest::Error) -> String {
    let error = error.without_url();
    let cause = std::iter::successors(error.source(), |it| (*it).source()).last();
    format!("cannot call the webhook: {}", cause.unwrap_or(&error))
}
