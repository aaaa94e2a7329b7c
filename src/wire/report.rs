//! What a gate tells `hold` and `verify` about their protection. The texts are the same in every protocol.
//!
//! A client that says who holds its lock learns [`Fencing`] with its ordinary answers. A *question* names a write, and
//! gets a [`Report`]. It has no token, so it raises nothing, not even at a gate that doesn't know questions.
//!
//! | | [`Fencing`] | question | report |
//! | --- | --- | --- | --- |
//! | HTTP | a field of each answer | `HEAD`, with a field that names the method | a field |
//! | Redis | a push, after `FENCE REPORT ON` | `FENCE REPORT WRITE command key`, `FENCE REPORT PROOF` | the reply |
//! | PostgreSQL | a parameter at the login | a startup option | the login's error |
//! | MySQL | the end of the login's OK | a connection attribute | the login's error |
//! | TCP | the answer to `TO` | `FENCE resource - TO ?` | the answer |

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::base::percent;

/// Whether a fence would stop a stale holder's write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fencing {
    /// It would, or the request is no write.
    Ok,
    Unmatched,
    Observed,
    /// The rule looks for the token in another place, and lets writes without one pass.
    Unread,
}

/// What a gate would do with a write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) fencing: Fencing,
    /// `REASON: DETAIL`, if the write is refused whatever its token is.
    pub(crate) refusal: Option<String>,
    /// If no rule matches: the nearest one, and why it doesn't.
    pub(crate) nearest: Option<String>,
    /// The resources whose marks its token would raise.
    pub(crate) resources: Vec<Resource>,
    /// Some rule of the listener enforces a fence.
    pub(crate) has_fences: bool,
    pub(crate) is_standby: bool,
    /// The [`server_id`] of each server behind the listener.
    pub(crate) servers: Vec<String>,
    /// The listener has the key `s3`.
    pub(crate) knows_s3: bool,
    /// The listener relies on the store to drop an upload that is cut.
    pub(crate) cuts_uploads: bool,
    /// Only for the question [`PROOF`].
    pub(crate) proof: Option<Proof>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Resource {
    pub(crate) name: String,
    /// The lock that guards it, if the gate knows one.
    pub(crate) lock: Option<String>,
    pub(crate) passes_without_token: bool,
}

/// Whether the gate could end the session that asks, with the reason.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Proof {
    Works(String),
    Fails(String),
    /// The gate waits by time here, whatever its rights are.
    Unused(String),
}

impl Fencing {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Fencing::Ok => "ok",
            Fencing::Unmatched => "unmatched",
            Fencing::Observed => "observed",
            Fencing::Unread => "unread",
        }
    }

    pub(crate) fn named(word: &[u8]) -> Option<Fencing> {
        let all = [
            Fencing::Ok,
            Fencing::Unmatched,
            Fencing::Observed,
            Fencing::Unread,
        ];
        all.into_iter().find(|known| known.word().as_bytes() == word)
    }

    /// Why the write passes without a fence, and the cure.
    pub(crate) fn gap(self) -> Option<&'static str> {
        match self {
            Fencing::Ok => None,
            Fencing::Unmatched => Some("no rule matches it; correct the rule's match, or add a rule"),
            Fencing::Observed => Some("its rule has mode: observe; remove that key"),
            Fencing::Unread => {
                Some("its rule reads the token in another place; correct the rule's token, or give --header")
            }
        }
    }
}

impl Report {
    /// One word of ASCII, so that every protocol can carry it.
    pub(crate) fn text(&self) -> String {
        let json = serde_json::to_string(self).expect("texts and flags can be written");
        format!("{START}{}", percent::encoded(&json))
    }

    pub(crate) fn read(text: &str) -> Option<Report> {
        serde_json::from_slice(&percent::decoded(text.strip_prefix(START)?)?).ok()
    }
}

/// Stands for `HOST:PORT`. A client can recognise an address that it has, but a report doesn't spell one out.
pub(crate) fn server_id(address: &str) -> String {
    let hash = digest(&SHA256, address.to_ascii_lowercase().as_bytes());
    hash.as_ref()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

const START: &str = "fencegate-report:";

pub(crate) const FENCING_FIELD: &str = "Fencegate-Fencing";
pub(crate) const QUESTION_FIELD: &str = "Fencegate-Question";
pub(crate) const REPORT_FIELD: &str = "Fencegate-Report";

/// The start of the push for Redis. The word and a line's end follow.
pub(crate) const FENCING_PUSH: &str = ">2\r\n$9\r\nfencegate\r\n+";
/// The name of PostgreSQL's parameter, with its end. MySQL has the same text before the word.
pub(crate) const FENCING_PARAMETER: &[u8] = b"fencegate.fencing\0";

/// PostgreSQL's option. Older gates would refuse a name that begins with `fencegate.`.
pub(crate) const QUESTION_OPTION: &str = "fencing.question";
/// MySQL's attribute.
pub(crate) const QUESTION_ATTRIBUTE: &str = "fencing_question";
/// Their value for the question about this login. It needs no password. In MySQL the user's name follows, because a
/// failed login under that name could lock the account.
pub(crate) const WRITE: &str = "write:";
/// Their value for the question whether the gate can end this session.
pub(crate) const PROOF: &str = "proof";
/// The value with which a login of MySQL asks for [`Fencing`].
pub(crate) const FENCING: &str = "fencing";
