//! Checks and configuration keys that `fencegate init` needs for several kinds of stores, while it builds their
//! listeners in the *draft* (the configuration that it will write).

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use tokio::net::lookup_host;

use crate::base::context::ContextError;
use crate::base::encoding::text_of;
use crate::clients::ClientError;
use crate::endpoint::Endpoint;
use crate::hold::{ReportQuery, ReportQueryError};
use crate::setup::draft::{ConfigDraft, Yaml, absolute_path, source_address_for, yaml};

/// Checks that the URL leads to a store and not to a gate, and that its path or database can be written in a rule.
pub(super) async fn check_store(url: &Endpoint, name: &str) -> io::Result<()> {
    if url
        .login()
        .path
        .contains(|character: char| "{}*?\"'`\\$".contains(character) || character.is_control())
    {
        return Err(io::Error::other(
            "init takes no name with { } * ? \\ $ or a quote; write its rule by hand",
        ));
    }
    match ReportQuery::about(name).send(url).await {
        Ok(_) | Err(ReportQueryError::Refused(_)) => {
            Err(io::Error::other("this is a gate; name the store behind it"))
        }
        Err(ReportQueryError::Unreachable { cause, .. }) => {
            let context = format!("the store at {} can't be reached: ", url.host());
            let hint = hint_for_tls(url, &cause);
            Err(ContextError::new(context, cause).with_hint(hint).into())
        }
        Err(ReportQueryError::NoGate | ReportQueryError::Closed) => Ok(()),
    }
}

/// A hint for a TLS error. A hosted database may have a certificate that names no host, which the database's own
/// client accepts with `verify-ca`.
fn hint_for_tls(url: &Endpoint, error: &ClientError) -> String {
    match (url.check_without_name(), error) {
        (Some(options), ClientError::Tls(_)) if url.authority().is_some() && !url.waives_name() => format!(
            ". If the certificate names no host, and its authority signs only for this server, write {options} in the URL"
        ),
        _ => String::new(),
    }
}

/// The key `upstream.tls`. If `init` got a CA file from an environment variable, the key names that file too, because
/// the gate may run without the variable.
pub(super) fn upstream_tls(draft: &mut ConfigDraft, url: &Endpoint) -> io::Result<Option<Yaml>> {
    draft.steps.has_tls |= url.checks_certificate();
    let file = url.authority().map(|file| absolute_path(&file)).transpose()?;
    Ok(file.map(|file| yaml! { ca_file: file }))
}

/// The source address that this host uses to reach the store.
pub(super) async fn source_address_for_store(url: &Endpoint) -> io::Result<IpAddr> {
    source_address_for(
        lookup_host(url.address())
            .await?
            .next()
            .ok_or(ErrorKind::NotFound)?
            .ip(),
    )
}

/// Reads a secret from a file that the configuration names, in the same way as the gate does.
pub(super) fn read_secret_file(path: &str) -> io::Result<String> {
    let bytes = std::fs::read(path).map_err(|error| ContextError::new(format!("{path}: "), error))?;
    let text = text_of(&bytes).ok_or_else(|| io::Error::other(format!("{path} has no text")))?;
    Ok(text.trim_ascii().to_owned())
}

pub(super) fn any_password_error(hint: &str) -> io::Error {
    io::Error::other(format!(
        "the job has a password, but the store takes a wrong one from this host; {hint}"
    ))
}

/// Groups the items that have the same key, and keeps their order.
pub(super) fn grouped<T, K: PartialEq>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for item in items {
        match groups.iter_mut().find(|group| key(&group[0]) == key(&item)) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}
