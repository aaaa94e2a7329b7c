//! Encrypts a password with the server's RSA key, as MySQL's `caching_sha2_password` requires on a connection without TLS.

use rsa::PublicKey;
use rsa::pkcs8::DecodePublicKey;
use rsa::traits::PublicKeyParts;
use sha1::Sha1;

/// Encrypts with RSA-OAEP. `None` if `pem` is no RSA key of a safe size, or if the secret is too long for it.
pub(crate) fn encrypt(pem: &[u8], secret: &[u8]) -> Option<Vec<u8>> {
    let key =
        PublicKey::from_public_key_pem(str::from_utf8(pem).ok()?.trim_end_matches(['\0', '\n'])).ok()?;
    key.oaep_encrypt::<Sha1>(secret)
        .ok()
        .filter(|_| key.size() >= KEY_BYTES)
}

/// XORs the password with the server's nonce, which is the step before the encryption.
pub(crate) fn xor_with_nonce(bytes: &[u8], nonce: &[u8]) -> Vec<u8> {
    let pairs = bytes.iter().zip(nonce.iter().cycle());
    pairs.map(|(byte, other)| byte ^ other).collect()
}

/// The smallest RSA key that is accepted: 2048 bits.
pub(crate) const KEY_BYTES: usize = 256;
