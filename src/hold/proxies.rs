//! Handles proxy variables such as `http_proxy` in the environment of the command that `fencegate hold` runs. Its
//! requests get their fencing token at local ports of `hold`. A request that goes to such a proxy bypasses these ports,
//! and so gets no token. For `--via`, this file adds 127.0.0.1 to `no_proxy`. For `--catch`, it warns.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use super::catch::CatchSpec;
use super::say::say;
use super::via::ViaSpec;
use crate::base::addresses::{AddressSet, HostSet};
use crate::endpoint::{variable, variable_os};

/// The values of `no_proxy` and `NO_PROXY` that keep the local ports away from a proxy. Clients read either or both.
pub(super) fn exemptions(vias: &[ViaSpec]) -> Vec<(&'static str, OsString)> {
    // With `--via http_proxy=URL`, the local port is the proxy, and must get the requests for a gate on this machine.
    let is_proxy = |via: &ViaSpec| via.variable.to_ascii_lowercase().ends_with("_proxy");
    if vias.is_empty() || vias.iter().any(is_proxy) || proxy().is_none() {
        return Vec::new();
    }
    let extended = |name: &str| match no_proxy_list(name).trim_ascii() {
        b"" => "127.0.0.1".into(),
        // The wildcard works only if it stands alone.
        b"*" => "*".into(),
        list => OsString::from_vec([list, b",127.0.0.1"].concat()),
    };
    EXEMPTIONS.map(|name| (name, extended(name))).into()
}

/// Warns of each `--catch` whose traffic could go to a proxy instead.
pub(super) fn warn(catches: &[CatchSpec]) {
    let for_java = |name: &&str| variable(name).is_some_and(|options| options.contains("roxyHost="));
    for catch in catches {
        let (name, list) = match (proxy(), JAVA_OPTIONS.into_iter().find(for_java)) {
            (Some(name), _) if !catch.addresses.iter().all(is_exempt) => (name, "no_proxy"),
            (_, Some(name)) => (name, "nonProxyHosts"),
            _ => continue,
        };
        say!(
            "warning: ${name} names a proxy, and {} doesn't protect what the command sends through it; the store's hosts belong into {list}",
            catch.label()
        );
    }
}

/// The first variable that names a proxy.
fn proxy() -> Option<&'static str> {
    PROXIES.split(' ').find(|name| variable(name).is_some())
}

/// The exemption list of a client that reads the variable `name` first, and the other spelling as a fallback.
fn no_proxy_list(name: &str) -> Vec<u8> {
    let list = variable_os(name).or_else(|| EXEMPTIONS.into_iter().find_map(variable_os));
    list.unwrap_or_default().into_vec()
}

/// Whether `no_proxy` covers these addresses. Networks and ports don't count, because not all clients understand them.
fn is_exempt(addresses: &AddressSet) -> bool {
    let covers = |entry: &str| match &addresses.hosts {
        HostSet::Ip(ip) => entry.parse() == Ok(*ip),
        HostSet::Name(name) => {
            name == entry || name.ends_with(&format!(".{}", entry.trim_start_matches('.')))
        }
        HostSet::Network(_) | HostSet::Any => false,
    };
    let lists = EXEMPTIONS.map(|name| String::from_utf8_lossy(&no_proxy_list(name)).to_ascii_lowercase());
    lists
        .iter()
        .all(|list| list == "*" || list.split(',').map(str::trim).any(covers))
}

const PROXIES: &str = "http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY grpc_proxy";
const EXEMPTIONS: [&str; 2] = ["no_proxy", "NO_PROXY"];
const JAVA_OPTIONS: [&str; 4] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "_JAVA_OPTIONS",
    "JAVA_OPTS",
];
