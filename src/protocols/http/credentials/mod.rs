//! Replaces a client's credentials with the gate's own, on an HTTP listener with `upstream.credentials`.
//!
//! It edits the request's head (request line and headers) in the outbox, the buffer of bytes for the backend. That head
//! is always HTTP/1.1, also for a client that speaks HTTP/2.
//!
//! `head.rs` takes the client's credentials out, `s3.rs` signs, `chunks.rs` takes the client's signatures out
//! of a body, and `mask.rs` hides what an S3 error repeats of the signed request.

mod chunks;
mod head;
mod keys;
mod mask;
mod s3;

use std::sync::Arc;
use std::time::SystemTime;

pub(crate) use self::chunks::SignedChunks;
use self::head::EditableHead;
pub(crate) use self::head::is_credential_field;
pub(crate) use self::keys::HttpCredentialKeys;
pub(crate) use self::mask::S3ErrorMask;
use self::s3::{S3KeySource, S3Signer};
use super::gate_response::HttpRefusal;
use crate::base::{ByteBuf, Reason, Secret};
use crate::clients::aws::AwsRole;
use crate::report::is_copied_user;

/// How the gate logs in to the backend.
#[derive(Clone)]
pub enum UpstreamAuth {
    /// Each request has the same Authorization field: this scheme, and this secret.
    Fixed(&'static str, Secret),
    /// Each request is signed.
    S3(S3Signer),
}

impl UpstreamAuth {
    /// Checks that the request in the outbox may get the credentials. This comes before its tokens are
    /// compared, because a refused request must not change a resource's highest token.
    ///
    /// Call this only once for a head, because it also makes changes that must not be repeated. `host_bucket` is the
    /// bucket that the client's Host field names. If this returns a [`SignedChunks`], the whole body must pass
    /// through that rewriter.
    ///
    /// # Errors
    /// The request can't be signed, or must not be.
    pub(crate) fn check(
        &self,
        outbox: &mut ByteBuf,
        host_bucket: Option<&str>,
    ) -> Result<Option<Box<SignedChunks>>, HttpRefusal> {
        let (mut head, body) = EditableHead::read(outbox.filled());
        if head.method.eq_ignore_ascii_case("TRACK") || head.has_parameter(&["_method"]) {
            let detail = "TRACK and the parameter _method could make the store show the gate's credentials";
            return Err(HttpRefusal::new(Reason::NotAllowed, detail));
        }
        let UpstreamAuth::S3(signer) = self else {
            return Ok(None);
        };
        let has_moved = signer.move_bucket_to_path(&mut head, host_bucket);
        let chunks = SignedChunks::of(&mut head)?;
        let changed = (has_moved || chunks.is_some()).then(|| head.to_bytes(body));
        signer.prepare(&mut head)?;
        if let Some(request) = changed {
            replace(outbox, &request);
        }
        Ok(chunks)
    }

    /// Puts the credentials into the request in the outbox. This comes after all waits, because a signature
    /// expires and the files can change. A second call replaces what the first one has added.
    ///
    /// # Errors
    /// The request can't be signed.
    pub(crate) fn authorize(&self, outbox: &mut ByteBuf) -> Result<(), HttpRefusal> {
        let (mut head, body) = EditableHead::read(outbox.filled());
        match self {
            UpstreamAuth::Fixed(scheme, secret) => {
                head.set("Authorization", format!("{scheme} {}", secret.reveal()))
            }
            UpstreamAuth::S3(signer) => signer.sign(&mut head, SystemTime::now())?,
        }
        let request = head.to_bytes(body);
        replace(outbox, &request);
        Ok(())
    }

    pub(super) fn role(&self) -> Option<Arc<AwsRole>> {
        match self {
            UpstreamAuth::S3(S3Signer {
                keys: S3KeySource::Role(role),
                ..
            }) => Some(Arc::clone(role)),
            UpstreamAuth::S3(_) | UpstreamAuth::Fixed(..) => None,
        }
    }

    /// Whether these are the keys of a MinIO user that an old `fencegate lock-down` has created with copied rights.
    pub(super) fn is_copied_user(&self) -> bool {
        match self {
            UpstreamAuth::S3(S3Signer {
                keys: S3KeySource::Fixed(keys),
                ..
            }) => is_copied_user(keys.access_key_id()),
            UpstreamAuth::S3(_) | UpstreamAuth::Fixed(..) => false,
        }
    }

    /// The mask for the body of a response with this status, if the body could show the credentials.
    #[must_use]
    pub(crate) fn mask(&self, status: u16) -> Option<Box<S3ErrorMask>> {
        S3ErrorMask::for_status(status).filter(|_| matches!(self, UpstreamAuth::S3(_)))
    }
}

fn replace(outbox: &mut ByteBuf, request: &[u8]) {
    outbox.clear();
    outbox.end().extend_from_slice(request);
}

#[cfg(test)]
mod tests {
    use super::{ByteBuf, S3KeySource, S3Signer, UpstreamAuth};

    /// The request after a check and two tries to send it.
    fn sent(request: &str, host: Option<&str>, host_bucket: Option<&str>) -> String {
        let login = UpstreamAuth::S3(S3Signer {
            keys: S3KeySource::Fixed(aws_credential_types::Credentials::new(
                "id", "secret", None, None, "test",
            )),
            region: "us-east-1".into(),
            host: host.map(str::to_owned),
        });
        let mut outbox = ByteBuf::default();
        outbox.end().extend_from_slice(request.as_bytes());
        if let Some(mut chunks) = login.check(&mut outbox, host_bucket).unwrap() {
            let body = b"2;chunk-signature=5e\r\nab\r\n0;chunk-signature=5e\r\n\r\n";
            let read = |inbox: &mut ByteBuf| {
                inbox.end().extend_from_slice(body);
                Ok(())
            };
            chunks.relay(&mut outbox, body.len(), read).unwrap();
            chunks.finish(&mut outbox).unwrap();
        }
        login.authorize(&mut outbox).unwrap();
        login.authorize(&mut outbox).unwrap();
        String::from_utf8(outbox.filled().to_vec()).unwrap()
    }

    #[test]
    fn the_bucket_moves_into_the_path_once_if_the_host_is_replaced() {
        for (host, host_bucket, start) in [
            (
                Some("store"),
                Some("lake"),
                "GET /lake/t/a?acl HTTP/1.1\r\nHost: store\r\n",
            ),
            (Some("store"), None, "GET /t/a?acl HTTP/1.1\r\nHost: store\r\n"),
            (
                None,
                Some("lake"),
                "GET /t/a?acl HTTP/1.1\r\nHost: lake.s3.test\r\n",
            ),
        ] {
            let request = sent(
                "GET /t/a?acl HTTP/1.1\r\nHost: lake.s3.test\r\n\r\n",
                host,
                host_bucket,
            );
            assert!(request.starts_with(start), "{request}");
        }
    }

    #[test]
    fn a_second_try_keeps_the_rewritten_body() {
        let head = "PUT /b/k HTTP/1.1\r\nHost: a\r\nContent-Length: 50\r\nx-amz-decoded-content-length: 2\r\n\
            x-amz-content-sha256: STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD\r\n\r\n";
        let request = sent(head, None, None);
        assert!(request.ends_with("\r\n\r\nab"), "{request}");
        for part in ["Content-Length: 2\r\n", "UNSIGNED-PAYLOAD\r\n", "Signature="] {
            assert_eq!(request.matches(part).count(), 1, "{request}");
        }
    }
}
