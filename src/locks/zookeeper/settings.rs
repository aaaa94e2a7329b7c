//! Warns of ZooKeeper settings that can lose a lock or its token. The check runs for each new session. A server shows its
//! settings only if `conf` is in its `4lw.commands.whitelist`, and it never shows `forceSync`.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::ZookeeperEnsemble;
use super::connection::{EnsembleLayout, SHORT_SESSION, ZookeeperConnection};
use crate::clients::warnings::warn;
use crate::locks::hedging::{REQUEST_TIMEOUT, within};

/// Starts the check in the background. The warnings come when the server has answered.
pub(super) fn check(ensemble: &ZookeeperEnsemble, connection: &ZookeeperConnection) {
    let address = connection.address;
    let layout = connection.layout;
    let timeout = connection.timeout;
    if layout == EnsembleLayout::Standalone && ensemble.hosts.iter().any(|host| *host != ensemble.hosts[0]) {
        warn(&format!(
            "the URL names several servers, but ZooKeeper at {address} runs standalone, so each server has \
             locks and tokens of its own; name only one, or join them with server.N lines in zoo.cfg"
        ));
    }
    tokio::spawn(async move {
        if let Ok(settings) = within(2 * REQUEST_TIMEOUT, read(address)).await {
            warnings(&settings, layout, timeout)
                .iter()
                .for_each(|text| warn(text));
        }
    });
}

async fn read(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"conf").await?;
    let mut text = String::new();
    stream.take(TEXT_MAX).read_to_string(&mut text).await?;
    Ok(text)
}

fn warnings(settings: &str, layout: EnsembleLayout, timeout: Duration) -> Vec<String> {
    let all = || settings.lines().filter_map(|line| line.split_once('='));
    let is_temporary = |folder: &str| TEMPORARY_FOLDERS.iter().any(|start| folder.starts_with(start));
    let folder = all().find(|(name, value)| matches!(*name, "dataDir" | "dataLogDir") && is_temporary(value));
    let folder = folder.map(|(name, value)| {
        format!(
            "ZooKeeper has {name}={value}, which a restart of its machine may empty: locks are then lost, \
             and their tokens begin again; choose a folder that lasts"
        )
    });
    let time = |wanted: &str| {
        let (_, millis) = all().find(|(name, _)| *name == wanted)?;
        Some(Duration::from_millis(millis.parse().ok()?))
    };
    let shortest = timeout.min(SHORT_SESSION.max(time("minSessionTimeout").unwrap_or_default()));
    let is_too_long =
        |tick: &Duration| layout != EnsembleLayout::Standalone && *tick / 2 > layout.lag(shortest);
    let tick = time("tickTime").filter(is_too_long).map(|tick| {
        format!(
            "ZooKeeper has tickTime={} and a minSessionTimeout of less than two ticks, so a renewal may reach \
             the leader too late, and a lock can end while its job runs; remove minSessionTimeout",
            tick.as_millis()
        )
    });
    folder.into_iter().chain(tick).collect()
}

const TEMPORARY_FOLDERS: [&str; 4] = ["/tmp/", "/dev/shm/", "/run/", "/var/run/"];
const TEXT_MAX: u64 = 64 * 1024;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{EnsembleLayout, warnings};

    #[test]
    fn only_a_tick_that_is_too_long_for_the_session_is_warned_of() {
        let count = |tick: u32, layout, seconds: u64| {
            let settings = format!(
                "dataDir=/var/lib/zookeeper/version-2\ntickTime={tick}\nminSessionTimeout={seconds}000\n"
            );
            warnings(&settings, layout, Duration::from_secs(seconds)).len()
        };
        assert_eq!(count(2000, EnsembleLayout::Followers, 3), 0);
        assert_eq!(count(6000, EnsembleLayout::Followers, 12), 0);
        assert_eq!(count(6000, EnsembleLayout::Followers, 5), 1);
        assert_eq!(count(6000, EnsembleLayout::Standalone, 5), 0);
    }
}
