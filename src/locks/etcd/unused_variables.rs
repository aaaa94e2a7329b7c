//! Warns of environment variables that `etcdctl` would use for TLS, but that have no effect here. Only the scheme
//! `etcds://` turns TLS on, so that a URL means the same in every environment.

use super::super::variable;
use crate::net::ClientTlsFiles;

/// The warning for an `etcd://` URL, if variables for TLS are set.
pub(super) fn without_tls() -> Option<String> {
    let mut names: Vec<_> = [AUTHORITY, CERTIFICATE, KEY]
        .into_iter()
        .filter(|name| variable(name).is_some())
        .collect();
    names.extend((boolean_variable(INSECURE_TRANSPORT) == Some(false)).then_some(INSECURE_TRANSPORT));
    names.extend((boolean_variable(SKIP_TLS_VERIFY) == Some(true)).then_some(SKIP_TLS_VERIFY));
    let names = names.join(", ");
    (!names.is_empty())
        .then(|| format!("etcd:// connects without TLS, and ignores {names}; write etcds:// for TLS"))
}

/// The warnings for an `etcds://` URL that uses these files.
pub(super) fn warnings_with_tls(files: &ClientTlsFiles) -> Vec<String> {
    let mut warnings = Vec::new();
    if files.pair.is_none() && variable(CERTIFICATE).or_else(|| variable(KEY)).is_some() {
        warnings.push(format!(
            "etcd gets no client certificate, because only one of {CERTIFICATE} and {KEY} is set; set both"
        ));
    }
    if boolean_variable(SKIP_TLS_VERIFY) == Some(true) {
        warnings.push(format!(
            "etcds:// always checks etcd's certificate, and ignores {SKIP_TLS_VERIFY}; name its authority in {AUTHORITY}"
        ));
    }
    warnings
}

fn boolean_variable(name: &str) -> Option<bool> {
    match &*variable(name)?.to_ascii_lowercase() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

const AUTHORITY: &str = "ETCDCTL_CACERT";
const CERTIFICATE: &str = "ETCDCTL_CERT";
const KEY: &str = "ETCDCTL_KEY";
const INSECURE_TRANSPORT: &str = "ETCDCTL_INSECURE_TRANSPORT";
const SKIP_TLS_VERIFY: &str = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY";
