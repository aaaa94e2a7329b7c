//! Sets the header fields with the token, its lock and its holder on each HTTP request that `hold` forwards to a gate.
//! They replace any such fields that the job (the user's command) has sent.
//!
//! There is one exception. A request may carry another token in another field, for example from a nested `hold` with
//! another `--header`. Then the fields about that token's lock stay, and this `hold` adds its own locks to the list.

use super::head::RawHttpHead;
use super::signed::covers;
use crate::hold::DEFAULT_HEADER;
use crate::hold::presented::{HOLDER_FIELD, LIST_FIELD, NAME_FIELD, PresentedTokens, is_holder_description};
use crate::hold::via::LocalPort;

/// Removes a token that the job has sent itself, and sets only the holder. This is for `--follow`, while the job
/// doesn't lead its election yet and so has no token.
pub(super) fn withhold(head: &mut RawHttpHead, port: &LocalPort) {
    if head.field(&port.header).is_some() {
        for field in [&port.header, NAME_FIELD, LIST_FIELD] {
            head.set(field, None);
        }
    }
    if head.field(HOLDER_FIELD).is_none() {
        head.set(HOLDER_FIELD, Some(port.term.holder()));
    }
}

/// Sets the fields with the tokens `own`, their locks and their holder.
pub(super) fn present(head: &mut RawHttpHead, own: &PresentedTokens, port: &LocalPort) {
    let has = |field: &str| head.field(field).is_some();
    let is_from_hold = head.field(HOLDER_FIELD).is_some_and(is_holder_description);
    let has_other_token = !has(&port.header) && (is_from_hold || has(DEFAULT_HEADER));
    let keeps_holder = is_from_hold && has_other_token || covers(head, HOLDER_FIELD);
    let (name, list) = match has_other_token {
        true => merge_locks(head.field(NAME_FIELD), head.field(LIST_FIELD), own),
        false => (own.name().map(str::to_owned), own.list().map(str::to_owned)),
    };
    if !keeps_holder {
        head.set(HOLDER_FIELD, Some(own.holder()));
    }
    let token = Some(own.token().to_owned());
    for (field, value) in [(LIST_FIELD, list), (NAME_FIELD, name), (&port.header, token)] {
        let sent = head.field(field);
        if sent.is_some() && sent != value.as_deref() && covers(head, field) {
            port.warnings.once(
                &format!("the job has signed a field {field} that hold must replace"),
                ", so the signature is wrong. Leave this field to hold",
            );
        }
        head.set(field, value.as_deref());
    }
}

/// Merges our locks with the `name` and `list` that a request has for another token. Returns the new values of
/// both fields.
fn merge_locks(
    name: Option<&str>,
    list: Option<&str>,
    own: &PresentedTokens,
) -> (Option<String>, Option<String>) {
    let entry = own.name().map(|name| format!("{name}={}", own.token()));
    let added = entry.as_deref().or(own.list());
    let is_unnamed = added.is_none() || name.is_none() && list.is_none();
    if is_unnamed && list.is_none() && own.list().is_none() {
        // Send no lock name at all. If only one of the two tokens had a name, the gate would ignore the other token for
        // every resource that its setting `locks` covers.
        return (None, None);
    }
    let mut entries: Vec<&str> = list
        .into_iter()
        .chain(added)
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .collect();
    entries.sort();
    entries.dedup();
    (name.map(str::to_owned), Some(entries.join(",")))
}
