//! Finds the modules and products with which a Redis command can go on after its client is gone. At such a server,
//! killing a session doesn't prove that its writes can no longer take effect.
//!
//! A module can hand a command to a thread. A script or a change of a key can trigger that too. So the gate looks at the
//! modules of the server, and not at the commands of the session.

use crate::clients::redis::replies::info_fields;
use crate::config::ProofCoverage;
use crate::protocols::redis::control::{ControlConnection, ControlError};
use crate::wire::resp::RespValue;

/// Its reply lists the modules, and every user may send it.
pub(super) const HELLO: &[&[u8]] = &[b"HELLO", b"2"];
/// For servers before version 6.
pub(super) const MODULE_LIST: &[&[u8]] = &[b"MODULE", b"LIST"];
/// Redis Enterprise, which is also sold as Redis Software and Redis Cloud.
pub(super) const ENTERPRISE: &str = "enterprise";

/// Modules that never write after their client is gone. They come with Redis 8 or Valkey. Their threads only read:
/// `VADD … CAS` writes when it replies, and so only while its client is there.
const SYNCHRONOUS_MODULES: [&str; 5] = ["vectorset", "lua", "ReJSON", "bf", "timeseries"];

/// The modules that may write after their client is gone, from a reply to [`HELLO`] or [`MODULE_LIST`]. `None` without a list.
pub(super) fn modules(reply: &RespValue) -> Option<Vec<String>> {
    let RespValue::List(all) = reply.get(b"modules").unwrap_or(reply) else {
        return None;
    };
    // In a cluster, `search` passes changes of an index on to the other nodes.
    let is_standalone = reply.get(b"mode").and_then(RespValue::text) == Some(b"standalone");
    let name = |module: &RespValue| Some(String::from_utf8_lossy(module.get(b"name")?.text()?).into_owned());
    let mut names: Vec<String> = all.iter().map(name).collect::<Option<_>>()?;
    names.retain(|name| !(SYNCHRONOUS_MODULES.contains(&&**name) || is_standalone && name == "search"));
    names.sort();
    Some(names)
}

/// Like [`modules`], but a reply without a list counts as one unknown module.
pub(super) fn modules_or_unlisted(reply: &RespValue) -> Vec<String> {
    modules(reply).unwrap_or_else(|| vec![ProofCoverage::UNLISTED.into()])
}

/// Asks on the control connection for the modules that may write after their client is gone.
pub(in crate::protocols::redis) async fn query_modules(
    control: &ControlConnection,
) -> Result<Vec<String>, ControlError> {
    let [hello] = control.query_all([HELLO]).await?;
    modules_after(&hello, control).await
}

/// Like [`query_modules`], if the control connection has already got this reply to [`HELLO`].
pub(super) async fn modules_after(
    hello: &RespValue,
    control: &ControlConnection,
) -> Result<Vec<String>, ControlError> {
    match modules(hello) {
        Some(names) => Ok(names),
        None => Ok(modules_or_unlisted(&control.query_all([MODULE_LIST]).await?[0])),
    }
}

/// The name of the product in a reply to `INFO server`. `None` if the product is known to run one command at a time.
pub(in crate::protocols::redis) fn other_product(info: &RespValue) -> Option<String> {
    info_fields(info.as_str()?).find_map(|(name, value)| match name.strip_suffix("_version") {
        Some("redis" | "valkey" | "redict" | "gcc") => None,
        Some("rlec") => Some(ENTERPRISE.to_owned()),
        Some(product) => Some(product.to_owned()),
        // The proxies of Redis Enterprise make this reply up, and name no version of their own.
        None if name == "redis_build_id" && value.len() > 16 && value.bytes().all(|digit| digit == b'0') => {
            Some(ENTERPRISE.to_owned())
        }
        None => None,
    })
}
