//! The identity of a PostgreSQL or MySQL session at its server: which run of which server, and which session there.
//!
//! The gate queries it at the login (`proof/`), and records it before the first fenced write. After a lost response or a
//! crash, a gate can then find the session and kill it, which proves that none of its writes can take effect later.

use std::mem::take;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::latest::LastValueCache;

/// Identifies a session at its server. The session's record in the ledger stores it as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SqlSessionId {
    /// The version of this record.
    pub(crate) format: u32,
    /// The server, as `upstream.url` names it.
    pub(crate) server: String,
    /// The address that the server's name has led to. Without it, the probe asks by the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<IpAddr>,
    /// Tells the server from all others, and from itself after a restart.
    pub(crate) run: String,
    /// Tells apart copies of a server with the same `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) instance: Option<String>,
    /// The server's number for the session.
    pub(crate) id: u64,
    /// When the session began, if the server reuses the numbers of sessions.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) start: String,
    /// Identifies the session's user. It is set if a server may hide a session even from the same user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    /// The session's database, if `remote_parts` can differ between databases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) database: Option<String>,
    /// The extensions or engines through which the session's work may reach another server: see `proof/remote.rs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) remote_parts: Vec<String>,
}

impl SqlSessionId {
    /// Whether both sessions are at the same run of the same server.
    pub(crate) fn is_at_same_server(&self, other: &SqlSessionId) -> bool {
        let instances = self.instance.as_ref().zip(other.instance.as_ref());
        self.run == other.run && instances.is_none_or(|(own, other)| own == other)
    }
}

/// The identity of an open session. The sessions of a pool differ only in `id` and `start`, and share the rest.
#[derive(Clone, Debug)]
pub(crate) struct OwnSessionId {
    id: u64,
    start: Box<str>,
    rest: Arc<SqlSessionId>,
}

impl OwnSessionId {
    pub(super) fn new(
        mut identity: SqlSessionId,
        latest: &LastValueCache<Arc<SqlSessionId>>,
    ) -> OwnSessionId {
        OwnSessionId {
            id: take(&mut identity.id),
            start: take(&mut identity.start).into(),
            rest: latest.shared(identity),
        }
    }

    pub(crate) fn whole(&self) -> SqlSessionId {
        SqlSessionId {
            id: self.id,
            start: self.start.to_string(),
            ..SqlSessionId::clone(&self.rest)
        }
    }
}

/// What a session needs for *proof*: the server's confirmation that an old session is gone.
#[derive(Debug, Default)]
pub(crate) struct ProofState {
    /// The session's identity, or why it is unknown. `None` if the gate has not asked.
    pub(crate) own: Option<Result<OwnSessionId, Arc<str>>>,
    /// The gate's count of orphaned sessions (those with lost responses) when this session last checked them.
    pub(crate) orphan_count_at_last_check: u64,
}

/// What a session knows of the work that it gives to another process or server.
#[derive(Debug, Default)]
pub(super) struct RemoteWork {
    /// See [`SqlSessionId::remote_parts`].
    pub(crate) parts: Vec<String>,
    /// A statement has named a function that starts work outside the session. That statement may be a prepared one, so
    /// the flag holds for all later statements too.
    pub(crate) detaches: bool,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{LastValueCache, OwnSessionId, SqlSessionId};

    #[test]
    fn sessions_share_only_what_is_equal_and_keep_their_whole_identities() {
        let latest = LastValueCache::default();
        let identities = [("run", 1, "10.5"), ("run", 2, "11.5"), ("next run", 2, "11.5")]
            .map(|(run, id, start)| SqlSessionId::new(run.into(), id, start.into()).in_database("shop"));
        let own = identities
            .clone()
            .map(|identity| OwnSessionId::new(identity, &latest));
        assert!(Arc::ptr_eq(&own[0].rest, &own[1].rest));
        assert_eq!(own.map(|own| own.whole()), identities);
    }
}
