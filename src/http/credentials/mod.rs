//! Replaces a client's credentials by the gate's own. It works on the head in the outbox, which has the form
//! of HTTP/1.1 for every client. A listener without `upstream.credentials` never comes here.
//!
//! `head.rs` takes the client's credentials out, `s3.rs` signs, and `mask.rs` hides what an S3 error repeats
//! of the signed request.

mod head;
mod keys;
mod mask;
mod s3;

use std::time::SystemTime;

use self::head::Head;
pub use self::head::is_credential_field;
pub use self::keys::CredentialKeys;
pub use self::mask::Mask;
use self::s3::Signer;
use super::answer::Answer;
use crate::base::{Buf, Reason, Secret};

/// How the gate logs in to the backend.
#[derive(Clone)]
pub enum Login {
    /// Each request has the same Authorization field: this scheme, and this secret.
    Fixed(&'static str, Secret),
    /// Each request is signed.
    S3(Signer),
}

impl Login {
    /// Checks that the request in the outbox may get the credentials. This comes before its tokens are
    /// compared, because a refused request must not raise a mark.
    ///
    /// # Errors
    /// The request can't be signed, or must not be.
    pub fn check(&self, outbox: &Buf) -> Result<(), Answer> {
        let (mut head, _) = Head::read(outbox.filled());
        if head.method.eq_ignore_ascii_case("TRACK") || head.has_parameter(&["_method"]) {
            let detail = "TRACK and the parameter _method could make the store show the gate's credentials";
            return Err(Answer::new(Reason::NotAllowed, detail));
        }
        match self {
            Login::Fixed(..) => Ok(()),
            Login::S3(signer) => signer.prepare(&mut head).map(drop),
        }
    }

    /// Puts the credentials into the request in the outbox. This comes after all waits, because a signature
    /// expires and the files can change. A second call replaces what the first one has added.
    ///
    /// # Errors
    /// The request can't be signed.
    pub fn authorize(&self, outbox: &mut Buf) -> Result<(), Answer> {
        let (mut head, body) = Head::read(outbox.filled());
        match self {
            Login::Fixed(scheme, secret) => {
                head.add("Authorization", format!("{scheme} {}", secret.reveal()))
            }
            Login::S3(signer) => signer.sign(&mut head, SystemTime::now())?,
        }
        let mut request = head.written();
        request.extend_from_slice(body);
        outbox.clear();
        outbox.end().extend_from_slice(&request);
        Ok(())
    }

    /// The mask for the body of an answer with this status, if the body could show the credentials.
    #[must_use]
    pub fn mask(&self, status: u16) -> Option<Box<Mask>> {
        (matches!(self, Login::S3(_)) && matches!(status, 400 | 401 | 403)).then(Box::default)
    }
}
