//! Turns [`EventRemarks`] into JSON fields, for the admin API's event stream and its recent activity.
//!
//! Remarks are extra details of a refusal or of a *raise* (a change of a resource's highest token). They have the
//! logins of the clients, and what the clients say about their own names and locks. They also tell whether a read has
//! made the raise. In the field names, `client` is the refused client, and `raiser` is the one that made the raise.

use serde_json::{Value, json};

use crate::observe::statement::{EventRemarks, READ_ADVICE};

/// The JSON fields for the remarks on a refusal or on a raise. Fields without a value are left out.
pub(super) fn remark_fields(
    remarks: &EventRemarks,
    is_refusal: bool,
) -> impl Iterator<Item = (&'static str, Value)> {
    let by_read = if is_refusal { "raised_by_read" } else { "by_read" };
    let advice = (is_refusal && remarks.by_read).then_some(READ_ADVICE);
    let members = [
        (by_read, json!(remarks.by_read.then_some(true))),
        ("advice", json!(advice)),
        ("raiser_gate", json!(remarks.raiser_gate.as_deref())),
        ("client_login", json!(remarks.client_login())),
        ("raiser_login", json!(remarks.raiser_login())),
        ("client_says", json!(remarks.client_says())),
        ("client_says_lock", json!(remarks.client_says_lock())),
        ("raiser_says", json!(remarks.raiser_says())),
        ("raiser_says_lock", json!(remarks.raiser_says_lock())),
    ];
    members.into_iter().filter(|(_, value)| !value.is_null())
}
