//! The reusable buffers in which the rules collect the *claims* of a request: its resources, each with its token. A
//! connection keeps them, so that a request needs no allocation.

use super::NearMiss;
use super::url::path::PathSegments;
use super::verdict::RequestClaims;

/// Buffers of one connection, used again for each request. After a request was judged they hold its claims.
#[derive(Debug, Default)]
pub struct RuleScratch {
    /// The path of an HTTP request.
    pub(super) segments: PathSegments,
    /// The request's second path, such as the target of a copy.
    pub(super) destination: PathSegments,
    pub claims: RequestClaims,
    /// Asks the rules to describe in `near_miss` the next write that no rule matches.
    pub(super) wants_near_miss: bool,
    pub(super) near_miss: Option<Box<NearMiss>>,
}
