//! Warns if an etcd cluster can lose locks or repeat tokens, as far as a client can see that: unsupported or faulty
//! versions, and the alarms `NOSPACE` and `CORRUPT`.

use etcd_client::Client;

use crate::clients::versions::ServerVersion;
use crate::clients::warnings::{warn, warn_if_old};

/// Checks the status of one member. Errors are ignored, because some versions show their status only to `root`.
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
