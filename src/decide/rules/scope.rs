//! A rule's `scope` key, which says how long a token counts: for a whole connection, or for one transaction. It applies
//! to protocols in which a client presents its token before its commands, as in Redis and SQL.

/// How long a token counts under a rule.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum TokenScope {
    /// Until the connection ends, or presents another token.
    #[default]
    Session,
    /// Until the end of the transaction in which the token was presented.
    Transaction,
}
