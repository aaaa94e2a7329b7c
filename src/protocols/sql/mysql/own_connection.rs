//! Runs the gate's own queries about MySQL sessions on a connection of `upstream.username`. The gate uses them to identify
//! the server, and to kill old sessions.

use mysql_async::prelude::Queryable;

use crate::gate::upstream::PollError;
use crate::protocols::sql::SqlSessionEnd;
use crate::protocols::sql::proof::{SqlConnection, SqlQueryError};

/// A connection of `upstream.username`.
pub(super) struct OwnMysqlConn(pub mysql_async::Conn);

impl SqlConnection for OwnMysqlConn {
    async fn query(&mut self, sql: &str) -> Result<Vec<String>, SqlQueryError> {
        let rows: Vec<mysql_async::Row> = self.0.query(sql).await.map_err(|error| match error {
            mysql_async::Error::Server(said) => SqlQueryError::Error {
                code: said.code,
                text: PollError::quoted(said.message),
            },
            error => SqlSessionEnd::unreachable(error).into(),
        })?;
        let text = |row: &mysql_async::Row| row.get_opt::<Vec<u8>, _>(0)?.ok();
        let texts = rows.iter().filter_map(text);
        Ok(texts
            .map(|text| String::from_utf8_lossy(&text).into_owned())
            .collect())
    }

    fn greeting(&self) -> (Option<u64>, Option<&[u8]>) {
        (Some(self.0.id().into()), None)
    }
}
