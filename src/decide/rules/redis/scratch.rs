//! The reusable buffers in which the Redis rules collect the *claims* of a command: its resources, each with the
//! connection's token. With them a command needs no allocation.

use super::keys::KeyCaptures;
use crate::decide::rules::verdict::RequestClaims;

/// What the rules have found out about a command. The buffers are used again for each command.
#[derive(Debug, Default)]
pub struct RedisScratch {
    pub claims: RequestClaims,
    pub(super) captured: KeyCaptures,
    /// The resource's name for a command that reuses the claim of an earlier command (see `cached_claim.rs`).
    pub(super) name: String,
}
