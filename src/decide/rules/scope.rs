//! How long a token counts: for a connection, or for one transaction.

/// How long a token counts under a rule.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum TokenScope {
    /// Until the connection ends, or presents another token.
    #[default]
    Session,
    /// Until the transaction ends in which it was presented.
    Transaction,
}
