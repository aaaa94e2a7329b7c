//! Detects a connection pooler that shares PostgreSQL's sessions between its clients. This runs before an advisory lock
//! is acquired. Behind such a pooler, the lock would stay in a session that this client may never reach again.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::{Client, Error};

use super::server::PostgresConnector;

/// Whether a pooler shares sessions. This queries the session's id alternately over `own` and a second connection.
/// A pooler that reuses its latest session gives both connections the same id. With any other policy, one connection
/// gets different ids over time.
pub(super) async fn shares_sessions(
    own: &Client,
    server: &PostgresConnector,
    limit: Duration,
) -> Result<bool, Error> {
    // The second login is optional: a user may be limited to one connection, and a pool to one session.
    let mut second = server.log_in().await.ok();
    let session = session_of(own).await?;
    let mut of_second = None;
    for _ in 0..ROUNDS {
        if let Some(connection) = &second {
            match timeout(limit, session_of(&connection.client)).await {
                Ok(Ok(other)) if other == session || *of_second.get_or_insert(other.clone()) != other => {
                    return Ok(true);
                }
                Ok(Ok(_its_own)) => {}
                Ok(Err(_)) | Err(_) => second = None,
            }
        }
        // With only one request here, a round-robin pool of two sessions would give each connection the same session
        // in every round.
        if session_of(own).await? != session || session_of(own).await? != session {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn session_of(client: &Client) -> Result<String, Error> {
    Ok(client.query_typed_one(SESSION, &[]).await?.get(0))
}

/// The test is repeated, because other clients of a busy pool can get between two requests.
const ROUNDS: usize = 3;
const SESSION: &str = "SELECT concat(pg_backend_pid(), ' ', extract(epoch FROM pg_postmaster_start_time()))";
