//! RSA with OAEP and SHA-1 (RFC 8017), as `caching_sha2_password` uses it for a password outside TLS.
//!
//! The arithmetic doesn't take constant time. So it works on a blinded number, and the caller hides its duration.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use num_bigint::BigUint;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

/// A key of 2048 bits.
pub struct PrivateKey {
    modulus: BigUint,
    secret: BigUint,
}

impl PrivateKey {
    /// Takes some ten milliseconds of processor time. `None` if the system has no random numbers.
    pub fn new() -> Option<PrivateKey> {
        // Three primes are found sooner than two larger ones, and are as safe at this size.
        let primes = [prime(683)?, prime(683)?, prime(682)?];
        let order: BigUint = primes.iter().map(|prime| prime - 1_u8).product();
        Some(PrivateKey {
            modulus: primes.iter().product(),
            secret: BigUint::from(EXPONENT).modinv(&order)?,
        })
    }

    /// The public key as PEM.
    pub fn to_pem(&self) -> String {
        let der = [BEFORE_MODULUS, &self.modulus.to_bytes_be(), BEHIND_MODULUS].concat();
        let lines: Vec<_> = der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
        format!(
            "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
            lines.join("\n")
        )
    }

    /// `None` if these bytes were not encrypted with this key.
    pub fn decrypt(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        if bytes.len() != KEY_BYTES {
            return None;
        }
        let PrivateKey { modulus, secret } = self;
        let factor = BigUint::from_bytes_be(&random(KEY_BYTES - 1)?);
        let blinded = BigUint::from_bytes_be(bytes) * factor.modpow(&EXPONENT.into(), modulus) % modulus;
        let number = blinded.modpow(secret, modulus) * factor.modinv(modulus)? % modulus;
        let mut padded = to_bytes(&number, KEY_BYTES);
        let (first, masked) = padded.split_first_mut()?;
        let (seed, block) = masked.split_at_mut(HASH_BYTES);
        mask(seed, block);
        mask(block, seed);
        // The first byte counts last. Who learns whether it is 0 can decrypt other messages.
        let filled = block.strip_prefix(&sha1(b"")[..]).filter(|_| *first == 0)?;
        let start = filled.iter().position(|byte| *byte != 0)?;
        filled[start..].strip_prefix(&[1]).map(<[u8]>::to_vec)
    }
}

/// `None` if `pem` is no RSA key of a usual size, or the message is too long for it.
pub fn encrypt(pem: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let der = SubjectPublicKeyInfoDer::from_pem_slice(pem).ok()?;
    let (_, info) = SubjectPublicKeyInfo::from_der(&der).ok()?;
    let PublicKey::RSA(key) = info.parsed().ok()? else {
        return None;
    };
    let [modulus, exponent] = [key.modulus, key.exponent].map(BigUint::from_bytes_be);
    if !(2048..=8192).contains(&modulus.bits()) || !(2..=64).contains(&exponent.bits()) {
        return None;
    }
    let len = modulus.bits().div_ceil(8) as usize;
    let zeros = vec![0; len.checked_sub(2 * HASH_BYTES + 2 + message.len())?];
    let mut block = [&sha1(b"")[..], &zeros, &[1], message].concat();
    let mut seed = random(HASH_BYTES)?;
    mask(&mut block, &seed);
    mask(&mut seed, &block);
    let number = BigUint::from_bytes_be(&[seed, block].concat());
    Some(to_bytes(&number.modpow(&exponent, &modulus), len))
}

/// A random prime that fits [`EXPONENT`]. Its highest three bits are set, so a product of three loses no bit.
fn prime(bits: u64) -> Option<BigUint> {
    let is_small_prime = |number: &u32| (3..*number).all(|divisor| !number.is_multiple_of(divisor));
    let small_primes: Vec<u32> = (3..1000).step_by(2).filter(is_small_prime).collect();
    let len = bits.div_ceil(8);
    loop {
        let mut number = BigUint::from_bytes_be(&random(len as usize)?) >> (len * 8 - bits);
        for bit in [0, bits - 3, bits - 2, bits - 1] {
            number.set_bit(bit, true);
        }
        let before = &number - 1_u8;
        // Fermat's test is enough for a random number of this size.
        let passes = |base: u8| BigUint::from(base).modpow(&before, &number) == BigUint::from(1_u8);
        if small_primes.iter().all(|prime| &number % prime != BigUint::ZERO)
            && &before % EXPONENT != BigUint::ZERO
            && [2, 3, 5].into_iter().all(passes)
        {
            return Some(number);
        }
    }
}

/// XORs `bytes` with MGF1 of `seed`.
fn mask(bytes: &mut [u8], seed: &[u8]) {
    let stream = (0..u32::MAX).flat_map(|count| sha1(&[seed, &count.to_be_bytes()].concat()));
    bytes
        .iter_mut()
        .zip(stream)
        .for_each(|(byte, other)| *byte ^= other);
}

fn sha1(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref().to_vec()
}

fn random(len: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len];
    SystemRandom::new().fill(&mut bytes).ok().map(|()| bytes)
}

/// With leading zeros.
fn to_bytes(number: &BigUint, len: usize) -> Vec<u8> {
    let bytes = number.to_bytes_be();
    [vec![0; len - bytes.len()], bytes].concat()
}

const EXPONENT: u32 = 65_537;
const KEY_BYTES: usize = 256;
const HASH_BYTES: usize = 20;
/// The DER of a public key with 2048 bits and [`EXPONENT`].
const BEFORE_MODULUS: &[u8] =
    b"\x30\x82\x01\x22\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00\x03\x82\x01\x0f\x00\x30\x82\x01\x0a\x02\x82\x01\x01\x00";
const BEHIND_MODULUS: &[u8] = b"\x02\x03\x01\x00\x01";
