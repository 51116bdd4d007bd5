//! Posts a message in the format that its receiver expects.

use std::{error::Error as _, str::FromStr};

use reqwest::{StatusCode, Url, header::CONTENT_TYPE, redirect};
use serde_json::json;

use super::{Cause, Undelivered, with_answer};
use crate::events::message::Message;

/// How much of the answer is read. A secret must not be cut before it is removed.
const MAX_READ_BYTES: usize = 4096;
/// Discord's flag that keeps it from fetching the links in a message.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::events) enum Format {
    /// All keys of a message. Slack and Mattermost show `text`.
    Json,
    Discord,
    Teams,
    Ntfy,
}

impl FromStr for Format {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match &*name.to_ascii_lowercase() {
            "json" | "slack" => Ok(Self::Json),
            "discord" => Ok(Self::Discord),
            "teams" => Ok(Self::Teams),
            "ntfy" => Ok(Self::Ntfy),
            _ => Err("format must be json, slack, discord, teams or ntfy".to_owned()),
        }
    }
}

impl Format {
    /// The media type and the body. No format lets a user's text become a link or a mention.
    pub(in crate::events) fn render(self, message: &Message) -> (&'static str, String) {
        let text = message.text();
        let json = match self {
            Self::Ntfy => return ("text/plain; charset=utf-8", text),
            Self::Json => {
                let mut json = message.json();
                let escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                json["text"] = code_block(&escaped).into();
                json
            }
            Self::Discord => json!({
                "content": code_block(&text),
                "allowed_mentions": { "parse": [] },
                "flags": SUPPRESS_EMBEDS,
            }),
            Self::Teams => {
                // A `TextBlock` would be read as Markdown.
                let block = |line| json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": line }] });
                let body: Vec<_> =
                    text.lines().filter(|line| !line.is_empty()).map(block).collect();
                let card = json!({
                    "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                    "type": "AdaptiveCard",
                    "version": "1.2",
                    "body": body,
                });
                let attachment = json!({ "contentType": "application/vnd.microsoft.card.adaptive", "content": card });
                json!({ "type": "message", "attachments": [attachment] })
            }
        };
        ("application/json", json.to_string())
    }
}

/// `text`, which ends with a line break, in a form in which no chat reads markup.
fn code_block(text: &str) -> String {
    format!("```\n{}```", text.replace("``", "''"))
}

#[expect(deprecated, reason = "the other provider needs a second cryptography library")]
pub(super) async fn post(url: &Url, format: Format, message: &Message) -> Result<(), Undelivered> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    // A redirect would turn the request into a GET, which succeeds without the message.
    let mut builder = reqwest::Client::builder().redirect(redirect::Policy::none());
    if url.scheme() == "http" {
        builder = builder.tls_certs_only([]);
    }
    let client = builder.user_agent(concat!("plumeria/", env!("CARGO_PKG_VERSION"))).build();
    let mut target = url.clone();
    // Otherwise Discord answers before it has stored the message, and reports no failure.
    if format == Format::Discord && !url.query_pairs().any(|(key, _)| key == "wait") {
        target.query_pairs_mut().append_pair("wait", "true");
    }
    let (media_type, body) = format.render(message);
    let request = client.map_err(explain)?.post(target).header(CONTENT_TYPE, media_type);
    let mut response = request.body(body).send().await.map_err(explain)?;
    let (status, mut answer) = (response.status(), Vec::new());
    if status.is_success() {
        return Ok(());
    }
    while answer.len() < MAX_READ_BYTES
        && let Ok(Some(chunk)) = response.chunk().await
    {
        answer.extend(chunk);
    }
    let cause = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => Cause::Unreached,
        _ if status.is_client_error() => Cause::Refused,
        _ => Cause::Failed,
    };
    let secrets = [Some(url.path()), url.query(), url.password()].into_iter().flatten();
    let text = with_answer(format!("the webhook has answered with {status}"), &answer, secrets);
    Err(Undelivered { cause, text })
}

fn explain(error: reqwest::Error) -> Undelivered {
    let error = error.without_url();
    let cause = std::iter::successors(error.source(), |it| (*it).source()).last();
    let cause = cause.unwrap_or(&error).to_string();
    // The verifier's errors arrive here only as text.
    let cause = if cause.contains("CaUsedAsEndEntity") {
        "its certificate is marked as that of a CA, which a server may not use. Make a new one, with \
         `-addext basicConstraints=CA:FALSE` for `openssl req -x509`, and trust that"
    } else if cause.contains("UnknownIssuer") {
        "this machine does not trust its certificate. Put that or its CA into \
         /usr/local/share/ca-certificates, and run `update-ca-certificates`"
    } else {
        &cause
    };
    Undelivered { cause: Cause::Unreached, text: format!("cannot call the webhook: {cause}") }
}
