//! How `caching_sha2_password` sends a password over a connection without TLS.

use rsa::PublicKey;
use rsa::pkcs8::DecodePublicKey;
use rsa::traits::PublicKeyParts;
use sha1::Sha1;

/// `None` if `pem` is no RSA key of a safe size, or the secret is too long for it.
pub(crate) fn encrypt(pem: &[u8], secret: &[u8]) -> Option<Vec<u8>> {
    let key =
        PublicKey::from_public_key_pem(str::from_utf8(pem).ok()?.trim_end_matches(['\0', '\n'])).ok()?;
    key.oaep_encrypt::<Sha1>(secret)
        .ok()
        .filter(|_| key.size() >= KEY_BYTES)
}

/// The password is XORed with the server's nonce before it is encrypted.
pub(crate) fn mixed(bytes: &[u8], nonce: &[u8]) -> Vec<u8> {
    let pairs = bytes.iter().zip(nonce.iter().cycle());
    pairs.map(|(byte, other)| byte ^ other).collect()
}

pub(crate) const KEY_BYTES: usize = 256;
