//! Warns of what can lose a lock or its number in etcd, as far as a client can see it.

use etcd_client::Client;

use crate::clients::versions::ServerVersion;
use crate::clients::warnings::{warn, warn_if_old};

/// Asks one member. Some versions tell their status only to `root`.
pub(super) async fn check(mut client: Client, endpoint: String) {
    if let Ok(status) = client.status().await {
        warn_if_old(ServerVersion::of_etcd(status.version()), endpoint);
        risks(status.version(), status.errors()).for_each(warn);
    }
}

fn risks(version: &str, errors: &[String]) -> impl Iterator<Item = &'static str> {
    let has_alarm = |name: &str| errors.iter().any(|error| error.contains(name));
    let all = [
        (
            ["3.5.0", "3.5.1", "3.5.2"].contains(&version),
            "in etcd 3.5.0 to 3.5.2, a member that crashes can lose locks and give out tokens twice; upgrade etcd",
        ),
        (
            has_alarm("NOSPACE"),
            "etcd has the alarm NOSPACE: it gives no new locks, and an election ends all jobs; compact and defragment \
             it, then disarm the alarm",
        ),
        (
            has_alarm("CORRUPT"),
            "etcd has the alarm CORRUPT: its members may differ in locks and their tokens; replace the damaged member",
        ),
    ];
    all.into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
}
