//! Reads a *fence list*: one SQL setting with which a transaction names several resources and their tokens, such as
//! `order/7=34,order/9=35`. Only rules with `scope: transaction` accept it.
//!
//! The guard, which is SQL code that checks tokens inside the database, searches the same value for `,NAME=`. The gate
//! must find the same entries as the guard, so it trims no spaces, and a name must percent-encode `,` and `=`.

use percent_encoding::percent_decode;

use super::{DatabaseFence, DatabaseLogin, DatabaseRule, ResourceNaming};
use crate::base::Reason;
use crate::decide::rules::fold::fold;
use crate::decide::rules::verdict::{ExtractedClaim, ObjectionKind, RequestClaims, RuleObjection};
use crate::decide::rules::{ClientIdentity, ClientLocks, RawToken};

impl DatabaseRule {
    /// Whether the setting or variable with this name holds the fence list.
    pub(crate) fn is_fence_list(&self, name: &[u8]) -> bool {
        let is_same = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
        NAMES.into_iter().any(is_same) && !self.settings().any(|(read, _)| is_same(read))
    }

    /// The fence list that the client has sent for this transaction, if any.
    pub(super) fn fence_list<'a>(&self, login: &'a DatabaseLogin) -> Option<&'a [u8]> {
        let mut lists = login.settings.iter().filter(|(name, _)| self.is_fence_list(name));
        let (_, list) = lists.next()?;
        // If both names hold a list, the result is an empty list, which is refused as malformed.
        Some(if lists.next().is_none() { list } else { b"" })
    }

    /// Adds each resource of the list, with its token, to `claims`. The token format and `max_step` come from the
    /// rule's first fence that lets the client name any resource.
    pub(super) fn claim_listed(&self, list: &[u8], from: &ClientIdentity<'_>, claims: &mut RequestClaims) {
        let mut fences = self.fences.iter().enumerate();
        let Some((index, fence)) = fences.find(|(_, fence)| fence.takes_any_name()) else {
            let fault = ObjectionKind::Unreadable(Reason::NotAllowed, NEEDS_CLIENT_NAMED_RESOURCE);
            return claims.add_objection(RuleObjection::new(fault, Some(self)));
        };
        let Some(entries) = entries(list) else {
            let fault = ObjectionKind::Unreadable(Reason::MalformedToken, MALFORMED);
            return claims.add_objection(RuleObjection::new(fault, Some(self)));
        };
        for (mut resource, token) in entries {
            if self.fold_case {
                fold(&mut resource, 0);
            }
            let claim = ExtractedClaim {
                rule: self,
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
                token: RawToken::One(token.as_bytes().into()).read(fence.format),
                locks: &ClientLocks::NONE,
                write: true,
                from,
            };
            claims.claim(&claim, |names| {
                names.push_str(&resource);
                Ok(())
            });
        }
    }
}

impl DatabaseFence {
    /// Whether the client may name any resource. A pattern, or a source other than a setting, limits the names, and a
    /// fence list must not bypass that limit.
    fn takes_any_name(&self) -> bool {
        matches!(&self.resource, ResourceNaming::Client(source) if source.is_whole_setting())
            && self.token.is_whole_setting()
    }
}

/// Parses a fence list into resource names and the texts of their tokens. `None` if it is malformed or too long.
fn entries(list: &[u8]) -> Option<Vec<(String, &str)>> {
    let list = str::from_utf8(list).ok().filter(|list| list.len() <= BYTES_MAX)?;
    let entries = list.split(',').map(|entry| {
        let (name, token) = entry.split_once('=')?;
        let name = percent_decode(name.as_bytes()).decode_utf8().ok()?;
        let is_clear = !name.is_empty() && !name.contains(char::is_control);
        is_clear.then(|| (name.into_owned(), token))
    });
    entries.collect()
}

/// The names under which a client can send a fence list.
const NAMES: [&str; 2] = ["fencegate.fences", "fencing_fences"];
const BYTES_MAX: usize = 1024;
const MALFORMED: &str = "write the fences as RESOURCE=TOKEN,RESOURCE=TOKEN in at most 1024 bytes, with %25, %2C and %3D \
    for a name's percent signs, commas and equals signs";
const NEEDS_CLIENT_NAMED_RESOURCE: &str = "a list of fences needs a rule whose clients name the resource; give its resource and its \
    token a startup_option or connection_attribute without a pattern";
