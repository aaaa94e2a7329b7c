//! Learns the identity of a session's connection at the Redis server: its client id, and the server's `run_id`. With these,
//! a gate can kill the connection after a lost reply or a crash, which proves that none of its writes can run later.
//!
//! The gate sends `CLIENT ID` and `INFO` on the connection itself, and hides their replies from the client.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::RedisShell;
use crate::clients::redis::replies::info_fields;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::warn_if_peer_is_old;
use crate::config::ProofCoverage;
use crate::protocols::redis::proof::identity::{CLIENT_ID, RedisSessionId, client_address, client_id};
use crate::protocols::redis::proof::modules::other_product;
use crate::protocols::redis::proof::{IdentityRights, SHARED_BY_PROXY, ServerCapabilities};
use crate::protocols::redis::run_id::{INFO, run_id};
use crate::protocols::redis::session::machine::{ClientIdState, RedisSessionEnd, ReplyKind, ServerAuthState};
use crate::wire::resp::RespValue;

/// What is known about the identity of a connection.
#[derive(Default)]
pub(super) enum SessionIdState {
    /// The server was not asked, or may answer later.
    #[default]
    NotYet,
    /// The queries are on their way, for a user with these rights.
    Asked(IdentityRights),
    Identity(Box<RedisSessionId>),
    /// It can't be learned, for this reason.
    Unavailable(&'static str),
}

const QUERIES: [&[&[u8]]; 2] = [CLIENT_ID, INFO];
/// The queries for a user who may not run those in [`QUERIES`].
const FALLBACK_QUERIES: [&[&[u8]]; 2] = [&[b"HELLO"], &[b"CLIENT", b"INFO"]];

impl RedisShell<'_> {
    /// Sends the queries, unless the backend would close the connection for them.
    pub(super) async fn start_identifying(&mut self) -> Result<SessionIdState, RedisSessionEnd> {
        Ok(match self.server_capabilities().await? {
            Ok(_) => self.send_queries(IdentityRights::Full),
            Err(why) => SessionIdState::Unavailable(why),
        })
    }

    /// Queues the queries behind the client's earlier commands.
    pub(super) fn send_queries(&mut self, rights: IdentityRights) -> SessionIdState {
        let further = FALLBACK_QUERIES
            .iter()
            .filter(|_| rights == IdentityRights::Lacking);
        for query in QUERIES.iter().chain(further) {
            self.machine.send_own(ReplyKind::OwnQuery, query);
        }
        SessionIdState::Asked(rights)
    }

    pub(super) fn warn_once(&self, problem: &str, why: &str) {
        static WARNED: Mutex<BTreeSet<(Arc<str>, String)>> = Mutex::new(BTreeSet::new());
        let listener = &self.env.gate.listener.name;
        let backend = &self.env.gate.listener.upstream;
        if WARNED.lock().insert((Arc::clone(listener), why.to_owned())) {
            tracing::warn!(
                listener = &**listener,
                %backend,
                why,
                "{problem}: after a lost answer or a crash, new holders wait for settle_after"
            );
        }
    }

    /// Waits for the replies to the queries for a user with these `rights`, and reads the identity from them.
    pub(super) async fn finish_identifying(
        &mut self,
        rights: IdentityRights,
    ) -> Result<SessionIdState, RedisSessionEnd> {
        let capabilities = self.server_capabilities().await?;
        let [id, info, hello, client] = self.await_query_replies().await?;
        self.warn_if_old(&info);
        let capabilities = match capabilities {
            Ok(capabilities) => capabilities,
            Err(why) => return Ok(SessionIdState::Unavailable(why)),
        };
        let has_error = |code| id.has_code(code) || info.has_code(code);
        if has_error("NOAUTH") {
            self.machine.server.auth = ServerAuthState::Required;
            return Ok(SessionIdState::NotYet);
        }
        if has_error("BUSY")
            || has_error("LOADING")
            || self.machine.server.only_subscribes()
            || self.machine.is_ending()
        {
            return Ok(SessionIdState::NotYet);
        }
        let needed = if has_error("NOPERM") {
            IdentityRights::Lacking
        } else {
            IdentityRights::Full
        };
        self.control_and_capabilities().1.record_rights(needed);
        let further = match (needed, rights) {
            (IdentityRights::Full, _) => None,
            (IdentityRights::Lacking, IdentityRights::Lacking) => Some([hello, client]),
            // Inside a transaction, the server would only queue the queries.
            (IdentityRights::Lacking, IdentityRights::Full) if self.machine.profile.transaction.is_some() => {
                return Ok(SessionIdState::NotYet);
            }
            (IdentityRights::Lacking, IdentityRights::Full) => {
                for query in FALLBACK_QUERIES {
                    self.machine.send_own(ReplyKind::OwnQuery, query);
                }
                Some(self.await_query_replies().await?)
            }
        };
        let (found, why_not) = match further {
            Some(further) => (
                self.identify_without_rights(client_id(&id), run_id(&info), further)
                    .await?,
                NO_RIGHTS,
            ),
            None => (run_id(&info).zip(client_id(&id)), NO_REPLY),
        };
        let Some((run_id, id)) = found else {
            return Ok(SessionIdState::Unavailable(why_not));
        };
        self.server.run = Some(run_id.as_str().into());
        let mut parts = match self.capabilities_of_session_server(capabilities).await? {
            Some(ServerCapabilities::Replies { control, .. }) if control == Some((run_id.clone(), id)) => {
                return Ok(SessionIdState::Unavailable(SHARED_BY_PROXY));
            }
            Some(ServerCapabilities::Replies {
                modules, may_kill, ..
            }) => {
                self.machine.server.is_killable = may_kill;
                modules
            }
            Some(ServerCapabilities::Closes) | None => vec![ProofCoverage::UNLISTED.into()],
        };
        self.machine.server.client_id = ClientIdState::Known(id);
        parts.extend(other_product(&info));
        let gap = self.env.gate.settings.cover().reason_if_uncovered(&parts);
        if let Some(why) = &gap {
            self.warn_once("the end of a session is no proof here", why);
        }
        self.machine.server.is_provable = gap.is_none();
        let identity = RedisSessionId::new(self.server.conn.as_ref(), run_id, id, gap.is_none());
        Ok(SessionIdState::Identity(Box::new(identity)))
    }

    fn warn_if_old(&self, info: &RespValue) {
        if let Some((conn, info)) = self.server.conn.as_ref().zip(info.as_str()) {
            warn_if_peer_is_old(ServerVersion::of_redis(info_fields(info)), conn.stream());
        }
    }

    /// The backend's capabilities, or why the queries may not be sent on a client's connection.
    async fn server_capabilities(
        &mut self,
    ) -> Result<Result<ServerCapabilities, &'static str>, RedisSessionEnd> {
        let (control, cache) = self.control_and_capabilities();
        Ok(match self.while_relaying(cache.get(&control)).await? {
            Ok(ServerCapabilities::Closes) => Err(CLOSES),
            Ok(replies) => Ok(replies),
            Err(_) => Err(NO_CONTROL),
        })
    }

    /// The capabilities of the server that has this session. If `earlier` describes another server, the command table
    /// may come from that other server too, so the table is discarded.
    async fn capabilities_of_session_server(
        &mut self,
        earlier: ServerCapabilities,
    ) -> Result<Option<ServerCapabilities>, RedisSessionEnd> {
        if earlier.fits(&self.control()) {
            return Ok(Some(earlier));
        }
        self.machine.server.table = None;
        Ok(self.server_capabilities().await?.ok())
    }

    /// Finds the `run_id` and the client id for a user who may not send `INFO` or `CLIENT ID`. Every user may send `HELLO`,
    /// which tells the id. The `run_id` comes from the gate's control connection. That connection might lead to another
    /// server, so its server must list a client with this id at this connection's address.
    async fn identify_without_rights(
        &mut self,
        id: Option<i64>,
        run: Option<String>,
        [hello, client]: [RespValue; 2],
    ) -> Result<Option<(String, i64)>, RedisSessionEnd> {
        let id = id.or_else(|| client_id(&hello));
        let (None, Some(id)) = (&run, id) else {
            return Ok(run.zip(id));
        };
        let socket = self
            .server
            .conn
            .as_ref()
            .and_then(|conn| conn.stream().tcp_socket());
        let own_address = socket.and_then(|socket| Some(socket.local_addr().ok()?.to_string()));
        let Some(address) = client_address(&client).or(own_address.as_deref()) else {
            return Ok(None);
        };
        let number = id.to_string();
        let list: [&[u8]; 4] = [b"CLIENT", b"LIST", b"ID", number.as_bytes()];
        let control = self.control();
        let asking = control.query_all([INFO, &list]);
        let Ok([info, listed]) = self.while_relaying(asking).await? else {
            return Ok(None);
        };
        let run = run_id(&info).filter(|_| client_address(&listed) == Some(address));
        if run.is_some() {
            self.warn_if_old(&info);
        }
        Ok(run.map(|run| (run, id)))
    }

    /// The replies to the last queries. A reply that can't be parsed or doesn't come is [`RespValue::Null`].
    async fn await_query_replies<const N: usize>(&mut self) -> Result<[RespValue; N], RedisSessionEnd> {
        self.await_replies().await?;
        let mut replies = self.machine.take_query_replies().into_iter();
        Ok(std::array::from_fn(|_| {
            let reply = replies.next().unwrap_or_default();
            RespValue::read(&reply).unwrap_or(RespValue::Null)
        }))
    }
}

const CLOSES: &str =
    "it closes a connection that sends CLIENT ID or INFO; behind a proxy, set upstream.proof: false";
const NO_CONTROL: &str = "the gate's own connection has failed";
const NO_RIGHTS: &str = "a client's user may not send INFO; give it +info, or give the user in upstream.username \
                         +info +client|list";
const NO_REPLY: &str = "it doesn't answer CLIENT ID and INFO like Redis 5 or later; if that can't change, set upstream.proof: false";
