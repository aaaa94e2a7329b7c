//! Classifies the error replies of Redis for a lock's client. An error is either a permanent refusal, which gets a hint
//! for the user, or a temporary state of the server, after which the client retries.

use crate::locks::LockError;
use crate::wire::resp::RespValue;

/// Fails if the reply is an error.
pub(super) fn check(address: &str, reply: &RespValue) -> Result<(), LockError> {
    reply
        .error()
        .map_or(Ok(()), |(code, text)| Err(classify_error(address, code, text)))
}

/// The lock's error for an error reply with this code and text.
pub(super) fn classify_error(address: &str, code: &str, text: &str) -> LockError {
    let text = shortened_text(text);
    let code = underlying_code(code, text);
    let refused = |hint: &str| LockError::Refused(format!("{address}: Redis refuses ({code}): {hint}"));
    match code {
        "NOAUTH" => refused(
            "it needs a password; put it into REDISCLI_AUTH, or into the URL as USER:PASSWORD@ or :PASSWORD@",
        ),
        "WRONGPASS" => refused(
            "the user or the password is wrong, or the user is turned off; check the URL and REDISCLI_AUTH",
        ),
        "NOPERM" => refused(&format!("{text}; {ACL_HINT}")),
        "DENIED" => refused("it runs in protected mode; give it a password, or set protected-mode no"),
        "BADNUMBER" => refused(&format!(
            "the key {text} must have the lock's last token; set it to that, or use another lock"
        )),
        "WRONGTYPE" => refused("the key of the lock's token has other data; delete it, or use another lock"),
        "ERR" if text.starts_with("unknown command") => refused(&format!(
            "{text}; the lock needs a server on which this command is not renamed or turned off"
        )),
        _ => LockError::Unavailable(match TEMPORARY_STATES.iter().find(|(known, _)| *known == code) {
            Some((_, state)) => format!("{address}: Redis {state} ({code})"),
            None => format!("{address}: Redis answers {code} {text}"),
        }),
    }
}

/// The error's text without the command's arguments, and without the position in a script.
fn shortened_text(text: &str) -> &str {
    match text.rsplit_once(" script: ") {
        Some((before, place)) if place.contains(", on @user_script") => before,
        _ => text.split(", with args beginning").next().unwrap_or(text),
    }
}

/// The true code of an error. An error in a script can have the code `ERR`, and its cause only in the text.
fn underlying_code<'a>(code: &'a str, text: &str) -> &'a str {
    let is_denied = ["user executing the script", "ACL failure"]
        .iter()
        .any(|words| text.contains(words));
    let mut states = TEMPORARY_STATES.iter().map(|(code, _)| *code);
    match code {
        // In Redis 6, a script's permission error has no code of its own.
        "ERR" | "@user_script:" if is_denied => "NOPERM",
        "ERR" => states
            .find(|code| text.contains(&format!("-{code} ")))
            .unwrap_or(code),
        _ => code,
    }
}

const ACL_HINT: &str = "with ACL SETUSER, give the user the keys NAME and {NAME}:fencing-token, and for hold +eval +get \
    +set +pexpire +del +time +mget +exists +info +select +wait, for the gate +mget +exists +info +select; \
    redisson=true also needs +hget +hset +publish +spublish &redisson_lock__channel:* and the key redisson_lock_token:{NAME}";

/// The codes of the server's temporary states, each with its description.
const TEMPORARY_STATES: [(&str, &str); 9] = [
    ("LOADING", "is still loading its data"),
    (
        "READONLY",
        "is a read-only replica; the URL must lead to the primary",
    ),
    ("MASTERDOWN", "is a replica that has lost its primary"),
    ("BUSY", "is blocked by a long script; SCRIPT KILL ends it"),
    ("CLUSTERDOWN", "says that its cluster is down"),
    ("TRYAGAIN", "is moving the lock's slot to another node"),
    ("OOM", "is out of memory; raise maxmemory, or delete keys"),
    ("MISCONF", "takes no writes, because it can't save to its disk"),
    (
        "NOREPLICAS",
        "takes no writes, because it has fewer replicas than min-replicas-to-write",
    ),
];

#[cfg(test)]
mod tests {
    use super::classify_error;
    use crate::locks::LockError;

    #[test]
    fn the_cause_of_an_error_in_a_script_is_found() {
        let wrapped =
            "Error running script (call to f_1): @user_script:9: @user_script: 9: -READONLY You can't";
        assert!(
            matches!(classify_error("h", "ERR", wrapped), LockError::Unavailable(said) if said.contains("replica"))
        );
        let denied = "ACL failure in script: No permissions to access a key script: 1a, on @user_script:9.";
        let said = classify_error("h", "ERR", denied);
        assert!(matches!(said, LockError::Refused(said) if said.contains("access a key; with ACL SETUSER")));
    }
}
