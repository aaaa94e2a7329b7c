//! `upstream.referer_file`: adds a secret `Referer` to writes, which shows an S3 store that they came through the gate.
//! The store's policy denies a client's writes unless `aws:Referer` has this secret. So the client can't bypass the
//! gate, although it keeps its own user, and the store still checks that user's rights.
//!
//! The secret goes only on writes that a rule has admitted. It is never signed, so no error of the store repeats it.

use super::gate_response::HttpRefusal;
use crate::base::{ByteBuf, Reason, Secret, percent};
use crate::wire::http1::{RequestHead, find_head_end};

/// Puts the secret into the request that waits in `outbox` for the store, in place of each earlier `Referer`.
pub(super) fn add(secret: &Secret, outbox: &mut ByteBuf) {
    let request = outbox.filled();
    let end = find_head_end(request, 0).expect("the gate has written this head");
    let (lines, rest) = request.split_at(end - b"\r\n".len());
    let mut changed = Vec::with_capacity(request.len() + 80);
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        if !line
            .get(..FIELD.len())
            .is_some_and(|name| name.eq_ignore_ascii_case(FIELD))
        {
            changed.extend_from_slice(line);
        }
    }
    for part in [FIELD, b" ", secret.reveal().as_bytes(), b"\r\n", rest] {
        changed.extend_from_slice(part);
    }
    outbox.clear();
    outbox.end().extend_from_slice(&changed);
}

/// Checks that the secret can be added to a write that keeps its client's signature.
///
/// # Errors
/// The signature covers the client's own `Referer`, so the secret would break it.
pub(super) fn check_unsigned(head: &RequestHead<'_, '_>) -> Result<(), HttpRefusal> {
    let fields = head.fields.iter();
    let logins = fields.filter(|field| field.name.eq_ignore_ascii_case("authorization"));
    let query = head
        .target
        .split_once('?')
        .and_then(|(_, query)| percent::decoded(query));
    match logins
        .map(|field| field.value)
        .chain(query.as_deref())
        .any(signs_referer)
    {
        true => Err(HttpRefusal::new(Reason::NotAllowed, REFERER_IS_SIGNED)),
        false => Ok(()),
    }
}

/// Whether a signature covers `Referer`. `text` is an `Authorization` field, or a decoded query.
fn signs_referer(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text).to_ascii_lowercase();
    let mut lists = text.split("signedheaders=").skip(1);
    lists.any(|list| {
        let names = list.split([',', '&', ' ']).next().unwrap_or_default();
        names.split(';').any(|name| name == "referer")
    })
}

const FIELD: &[u8] = b"Referer:";
const REFERER_IS_SIGNED: &str = "the gate needs the field Referer for the store's lock-down, but this write has signed its own; leave that \
    field out, in Hadoop with fs.s3a.audit.referrer.enabled=false";

#[cfg(test)]
mod tests {
    use super::{ByteBuf, Secret, add, signs_referer};

    #[test]
    fn the_secret_replaces_each_referer_of_the_head_and_nothing_else() {
        let secret = Secret::of_file(b"secret").unwrap();
        let mut outbox = ByteBuf::default();
        let request = b"PUT /a HTTP/1.1\r\nreferer: a\r\nReferer-X: b\r\nREFERER:c\r\n\r\nReferer: d\r\n";
        outbox.end().extend_from_slice(request);
        add(&secret, &mut outbox);
        add(&secret, &mut outbox);
        let wanted = "PUT /a HTTP/1.1\r\nReferer-X: b\r\nReferer: secret\r\n\r\nReferer: d\r\n";
        assert_eq!(String::from_utf8_lossy(outbox.filled()), wanted);
    }

    #[test]
    fn only_the_list_of_signed_fields_counts() {
        for (text, wanted) in [
            (
                "AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host;referer;x-amz-date, Signature=1",
                true,
            ),
            ("X-Amz-SignedHeaders=host;Referer&X-Amz-Signature=1", true),
            (
                "Credential=referer, SignedHeaders=host;x-amz-meta-referer, Signature=1",
                false,
            ),
            ("X-Amz-SignedHeaders=host&prefix=a;referer", false),
        ] {
            assert_eq!(signs_referer(text.as_bytes()), wanted, "{text}");
        }
    }
}
