//! Before `fencegate hold` starts its job (the user's command), warns if a lock is kept in the same Redis database that
//! the job writes to. A `FLUSHDB` of the job would delete the lock. To find that out, `hold` asks each Redis gate which
//! servers it leads to.

use tokio::time::timeout;

use super::say::say;
use super::via::ReportQuery;
use super::{HoldPlan, WAIT_NOTICE_DELAY, leads_to};
use crate::endpoint::{Endpoint, UrlProtocol};
use crate::locks::{RedisDatabase, redis_database};

pub(super) async fn warn(plan: &HoldPlan<'_>) {
    let specs = plan.options.locks.iter();
    let locks = Vec::from_iter(specs.filter_map(|lock| redis_database(&lock.url, lock.name.as_deref())));
    for (label, gate) in plan
        .gates()
        .filter(|(_, gate)| gate.protocol == UrlProtocol::Redis)
    {
        if timeout(WAIT_NOTICE_DELAY, leads_to_a_lock(gate, &locks)).await == Ok(true) {
            say!(
                "warning: the lock is in the same Redis database as {label}, so the job's FLUSHDB would delete it. Stop the job on \
                 all hosts, and move the lock to another database, or to another server if the job sends FLUSHALL"
            );
        }
    }
}

async fn leads_to_a_lock(gate: &Endpoint, locks: &[RedisDatabase]) -> bool {
    let number = gate.login().path.parse().unwrap_or(0);
    let hosts = Vec::from_iter(
        locks
            .iter()
            .filter(|lock| lock.number == number)
            .flat_map(|lock| &lock.hosts),
    );
    if !hosts.is_empty()
        && let Ok(report) = ReportQuery::about("key").send(gate).await
    {
        for host in hosts {
            if leads_to(gate, &report, host).await {
                return true;
            }
        }
    }
    false
}
