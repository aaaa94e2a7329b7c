//! The facts that the gate keeps about an HTTP request after it has parsed and dropped the head (request line and
//! headers). This file also has the checks that refuse a head before any rule is applied, such as the check for a
//! protocol upgrade.

use super::body_end::{BodyEnd, PayloadEncoding};
use super::site::OTHER_HOST;
use super::{HttpSettings, UpgradePolicy};
use crate::base::Reason;
use crate::base::buf::BUF_MIN;
use crate::base::field::is_named;
use crate::decide::rules::verdict::RequestClaims;
use crate::decide::rules::{HttpRules, SAFE_METHODS};
use crate::wire::http1::{BodyFraming, HttpVersion, RequestHead, ViolationPolicy};
use crate::wire::report::{FencingStatus, RequestAccess};

/// What the gate needs to know to relay a request. It is small, because it lives until the end of the response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestFacts {
    /// The length of the head.
    pub(crate) head_len: usize,
    /// The method is HEAD, so responses have no body.
    pub(crate) head_only: bool,
    /// The request only presents a token for a later write, and the gate itself answers it: see `client/claim.rs`.
    pub(crate) claims: bool,
    /// The client's version.
    pub(crate) version: HttpVersion,
    /// How the body ends.
    pub(crate) framing: BodyFraming,
    /// Where the body of a write ends for the backend.
    pub(crate) body_end: BodyEnd,
    pub(crate) payload: PayloadEncoding,
    /// The fencing status that the response reports. It is set only if the client has sent `Fencing-Holder`.
    pub(crate) fencing: Option<FencingStatus>,
    /// The client keeps its connection.
    pub(crate) keep_alive: bool,
    /// The client waits for a 100.
    pub(crate) expect_continue: bool,
    /// The request writes a part of a resource (`Content-Range`). Some backends write it in place as it arrives.
    pub(crate) is_partial: bool,
    /// The request is itself conditional.
    pub(crate) conditional: bool,
    /// It is a write. Until its rule is known, this says whether it could be one.
    pub(crate) write: bool,
    /// Whether the request is a read or a write. The response reports this to the command `fencegate hold`. It is set
    /// only if the method suggests the opposite.
    pub(crate) access: Option<RequestAccess>,
    /// The client wants to speak another protocol, and the listener allows it.
    pub(crate) upgrade: bool,
    /// The client authenticates the connection as a whole, so no other client may use the backend's
    /// connection.
    pub(crate) connection_auth: bool,
}

impl RequestFacts {
    /// The facts of a head of `head_len` bytes.
    #[must_use]
    pub(crate) fn of(head: &RequestHead<'_, '_>, head_len: usize, rules: &HttpRules) -> RequestFacts {
        let mut facts = RequestFacts {
            head_len,
            head_only: head.method == "HEAD",
            claims: false,
            version: head.version,
            framing: head.framing,
            body_end: BodyEnd::LastByte,
            payload: PayloadEncoding::Data,
            fencing: None,
            keep_alive: head.keep_alive,
            expect_continue: head.expect_continue,
            is_partial: false,
            conditional: false,
            write: rules.may_write(head.method),
            access: None,
            // An Upgrade field counts only if Connection names it (RFC 9110, 7.8), and never in HTTP/1.0.
            upgrade: head.wants_upgrade
                && head.version == HttpVersion::V11
                && head.connection_names("upgrade"),
            connection_auth: head.connection_auth,
        };
        for field in head.fields {
            match field.name.len() {
                2 => facts.conditional |= field.name.eq_ignore_ascii_case("if"),
                8 => facts.conditional |= field.name.eq_ignore_ascii_case("if-match"),
                // With `Overwrite: F`, a WebDAV client reads a 412 as "the destination exists" (RFC 4918, 10.6).
                9 if field.name.eq_ignore_ascii_case("overwrite") => {
                    facts.conditional |= field.value.trim_ascii().eq_ignore_ascii_case(b"F");
                }
                13 => {
                    facts.conditional |= field.name.eq_ignore_ascii_case("if-none-match");
                    // Some backends read `_` as `-`. To be safe, both count as a write in place.
                    facts.is_partial |= field.name.eq_ignore_ascii_case("content-range")
                        || field.name.eq_ignore_ascii_case("content_range");
                }
                14 if is_named(field.name, b"fencing-holder") => facts.fencing = Some(FencingStatus::Ok),
                19 => facts.conditional |= field.name.eq_ignore_ascii_case("if-unmodified-since"),
                28 if is_named(field.name, b"x-amz-decoded-content-length") => {
                    facts.payload = match field.value {
                        b"0" => PayloadEncoding::EmptyAwsChunks,
                        _ => PayloadEncoding::AwsChunks,
                    };
                }
                _ => {}
            }
        }
        facts
    }

    /// Notes whether a request with this method is a write.
    #[inline]
    pub(super) fn set_write(&mut self, write: bool, method: &str) {
        self.write = write;
        if self.fencing.is_some() {
            self.access = (write == SAFE_METHODS.contains(&method)).then(|| RequestAccess::of(write));
        }
    }

    /// Whether it is a write that goes to the store, and not one that only presents its token to the gate.
    pub(super) fn writes_to_store(&self) -> bool {
        self.write && !self.claims
    }

    /// Whether the request can be sent again if the first try gets no response. That holds for reads without a body and
    /// with a small head. The head has to be kept until the response comes, and a large one would take memory that the
    /// response needs.
    #[must_use]
    pub(crate) fn is_repeatable(&self) -> bool {
        !self.write && self.framing.is_empty() && !self.upgrade && self.head_len <= REPEATED_HEAD_MAX
    }
}

/// The largest head that is kept for a second try.
const REPEATED_HEAD_MAX: usize = 2 * BUF_MIN;

impl HttpSettings {
    /// Why an enforcing listener refuses a request before it asks any rule.
    #[inline]
    pub(super) fn head_violation(&self, head: &RequestHead<'_, '_>) -> Option<(Reason, &'static str)> {
        if let Some(violation) = head.violation {
            return Some((Reason::BadRequest, violation.error().detail));
        }
        if head.wants_upgrade && self.keys.upgrades == UpgradePolicy::Refuse {
            return Some((Reason::UpgradeRefused, "an upgraded connection can't be fenced"));
        }
        let detail = "the Host field is missing, and S3 needs it to tell the bucket";
        (head.host.is_empty() && self.keys.s3.is_some()).then_some((Reason::BadRequest, detail))
    }

    /// Whether the parser refuses a head that violates HTTP, or only records the violation.
    #[inline]
    pub(super) fn violation_policy(&self) -> ViolationPolicy {
        match self.only_observes() {
            true => ViolationPolicy::Record,
            false => ViolationPolicy::Refuse,
        }
    }

    /// For a listener that only observes: records a violation in the head, in place of the verdict of the rules.
    #[inline(never)]
    pub(super) fn waive_head_violation(&self, head: &RequestHead<'_, '_>, claims: &mut RequestClaims) {
        if let Some((reason, detail)) = self.head_violation(head) {
            claims.waive_violation(reason, detail);
        } else if claims.objection().is_none() && self.site().is_some_and(|site| site.refuses(head.host)) {
            claims.waive_violation(Reason::NotAllowed, OTHER_HOST);
        }
    }
}
