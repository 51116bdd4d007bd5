//! Turns failed handshakes into errors that name the cause and the remedy.

use std::io;

use rustls::{AlertDescription, CertificateError};
use world::{Address, Wall};

use crate::{
    error::Error,
    pki::{CertificateInfo, format_time},
};

const ENABLE_TLS: &str = "add the [tls] table to the server's configuration, or set \
                          `mode = \"accept\"` here until every server has one";

/// Whether the text of an error comes from a handshake that a wrong clock may have failed.
#[must_use]
pub fn may_be_clock(error: &str) -> bool {
    error.contains("correct the clock")
}

pub(super) fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Explains why a client's handshake failed. `own` is the client's certificate.
pub(super) fn client_failure(
    address: &Address,
    error: &io::Error,
    own: Option<&CertificateInfo>,
    now: Wall,
) -> Error {
    let reason = match tls_error(error) {
        Some(rustls::Error::AlertReceived(alert)) => {
            let reason = rejected_by_server(*alert, own, now);
            return Error::Refused { address: address.to_string(), reason };
        }
        Some(rustls::Error::InvalidCertificate(error)) => bad_certificate("server", error),
        Some(rustls::Error::InvalidMessage(_)) => {
            format!("the server does not use TLS: {ENABLE_TLS}")
        }
        Some(error) => format!("the TLS handshake failed: {error}"),
        None => format!(
            "the server closed the connection during the TLS handshake ({}); if it does not use \
             TLS, {ENABLE_TLS}",
            error.kind()
        ),
    };
    Error::unreachable(address, &reason)
}

/// Explains why the certificate of `holder`, a client or server, failed verification.
pub(super) fn bad_certificate(holder: &str, error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { time, not_after } => format!(
            "the {holder}'s certificate expired at {}, and the time here is {}: renew the \
             certificate or correct the clock",
            format_time(not_after.as_secs() as i64),
            format_time(time.as_secs() as i64)
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "the {holder}'s certificate is not valid before {}, and the time here is {}: correct \
             the clock of this machine or of the {holder}, which then renews its certificate",
            format_time(not_before.as_secs() as i64),
            format_time(time.as_secs() as i64)
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
            "the {holder}'s certificate was not issued by this cluster's CA: check that the \
             {holder} belongs to this cluster"
        ),
        error => format!("the {holder}'s certificate is invalid ({error}): issue a new one"),
    }
}

fn rejected_by_server(alert: AlertDescription, own: Option<&CertificateInfo>, now: Wall) -> String {
    match (alert, own) {
        (AlertDescription::CertificateExpired, Some(own)) => {
            let expires_at = format_time(own.expires_at.seconds);
            if now.seconds > own.expires_at.seconds {
                format!(
                    "this node's certificate expired at {expires_at}: renew it or join the \
                     cluster again"
                )
            } else if now.seconds < own.starts_at().seconds {
                format!(
                    "this node's certificate is not valid before {}: correct the clock, or run \
                     `plumeria cert renew`",
                    format_time(own.starts_at().seconds)
                )
            } else {
                format!(
                    "by the server's clock, this node's certificate (issued at {}, valid until \
                     {expires_at}) has expired or is not valid yet: correct the clocks",
                    format_time(own.issued_at.seconds)
                )
            }
        }
        (AlertDescription::UnknownCA | AlertDescription::DecryptError, Some(_)) => {
            "this node's certificate was not issued by the cluster's CA: check the address, run \
             `plumeria cert renew` if the CA was replaced, or join the cluster again"
                .to_owned()
        }
        _ => format!(
            "the server rejected the TLS handshake ({alert:?}): check the address and this \
             node's certificate"
        ),
    }
}
