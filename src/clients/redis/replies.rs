//! Parses the replies of Redis to `SENTINEL` and `INFO`, from which the locks and the gate learn which server is the
//! primary. `src/wire/resp/addresses/` parses `CLUSTER NODES`.

use crate::base::url::UrlHost;
use crate::wire::resp::RespValue;

/// A server as a Sentinel describes it: the reply to `SENTINEL MASTER`, or an element of `SENTINEL SENTINELS`.
pub(crate) struct SentinelInstance<'r> {
    pub(crate) address: Option<String>,
    pub(crate) flags: Option<&'r str>,
    /// The step of the failover that this Sentinel runs. It is empty if there is no failover.
    pub(crate) failover_state: &'r str,
    pub(crate) epoch: Option<u64>,
    /// How many Sentinels monitor the server, including this one.
    pub(crate) voters: Option<usize>,
    pub(crate) replicas: usize,
    /// How long the last ping has waited for its reply.
    pub(crate) unanswered_ms: u64,
}

impl SentinelInstance<'_> {
    pub(crate) fn read(reply: &RespValue) -> SentinelInstance<'_> {
        let field = |name: &str| reply.get(name.as_bytes())?.as_str();
        let number = |name: &str| field(name)?.parse::<u64>().ok();
        SentinelInstance {
            address: field("ip").and_then(|ip| address(ip, field("port")?)),
            flags: field("flags"),
            failover_state: field("failover-state").unwrap_or_default(),
            epoch: number("config-epoch"),
            voters: number("num-other-sentinels").map(|others| (others as usize).saturating_add(1)),
            replicas: number("num-slaves").unwrap_or(0) as usize,
            unanswered_ms: number("last-ping-sent").unwrap_or(0),
        }
    }
}

/// Reads the reply to `SENTINEL GET-MASTER-ADDR-BY-NAME`.
pub(crate) fn primary_address(reply: &RespValue) -> Option<String> {
    let [name, port] = reply.list() else { return None };
    address(name.as_str()?, port.as_str()?)
}

/// `NAME:PORT`, with an IPv6 address in brackets.
pub(crate) fn address(name: &str, port: &str) -> Option<String> {
    let name = name.to_owned();
    Some(UrlHost { name, port: None }.address(port.parse().ok()?))
}

/// The names and values in the text of `INFO`.
pub(crate) fn info_fields(info: &str) -> impl Iterator<Item = (&str, &str)> {
    info.lines().filter_map(|line| line.split_once(':'))
}
