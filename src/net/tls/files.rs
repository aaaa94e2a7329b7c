//! Reads certificates, private keys and CA bundles from PEM files. Its errors say what is wrong with a file.

use std::fmt::Display;
use std::fs::File;
use std::hash::Hasher;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use siphasher::sip::SipHasher13;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{CertRules, PROVIDER, TlsFileError};
use crate::net::tls_failure::USABLE_KEYS;

/// The contents of some files at one moment. Each file has the configuration key that names it.
pub(crate) struct FileContents(pub(crate) Vec<(&'static str, PathBuf, io::Result<Vec<u8>>)>);

/// Larger than any bundle of authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;

impl FileContents {
    pub(crate) fn read(files: &[(&'static str, PathBuf)]) -> FileContents {
        let read = files.iter().map(|(key, path)| (*key, path.clone(), read(path)));
        FileContents(read.collect())
    }

    /// The file of this key: its path, and its bytes or why it can't be read. `None` where the key is not
    /// set.
    pub(crate) fn get(&self, key: &str) -> Option<(&Path, Result<&[u8], &io::Error>)> {
        let found = self.0.iter().find(|(of, ..)| *of == key)?;
        Some((&found.1, found.2.as_deref()))
    }

    /// A hash of the contents.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = SipHasher13::new();
        for (_, _, bytes) in &self.0 {
            match bytes {
                Ok(bytes) => {
                    hasher.write_usize(bytes.len());
                    hasher.write(bytes);
                }
                Err(error) => hasher.write(format!("{:?}", error.kind()).as_bytes()),
            }
        }
        hasher.finish()
    }

    /// An error about the file of `key`.
    pub(crate) fn error(&self, key: &'static str, what: impl Display) -> TlsFileError {
        let path = self.get(key).map(|(path, _)| path.display().to_string());
        TlsFileError {
            key,
            problem: format!("{}: {what}", path.unwrap_or_default()),
        }
    }

    /// The bytes in the file of `key`.
    pub(crate) fn bytes(&self, key: &'static str) -> Result<&[u8], TlsFileError> {
        match self.get(key) {
            Some((_, Ok(bytes))) => Ok(bytes),
            Some((_, Err(error))) => Err(self.error(key, format!("the file can't be read: {error}"))),
            None => Err(self.error(key, "no file is named")),
        }
    }

    fn certificates(
        &self,
        key: &'static str,
        skips_damaged: bool,
    ) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
        let bytes = self.bytes(key)?;
        if matches!(X509Certificate::from_der(bytes), Ok(([], _))) {
            return Ok(vec![bytes.to_vec().into()]);
        }
        let mut found = Vec::new();
        for block in blocks(bytes)
            .iter()
            .filter(|block| block.starts_with("-----BEGIN CERTIFICATE-"))
        {
            match CertificateDer::from_pem_slice(block.as_bytes()) {
                Ok(certificate) => found.push(certificate),
                Err(_) if skips_damaged => {}
                Err(_) => {
                    return Err(self.error(
                        key,
                        "it is not PEM: a certificate is damaged or cut off; copy it again",
                    ));
                }
            }
        }
        if found.is_empty() {
            return Err(self.error(
                key,
                "there is no certificate in it; it must be in PEM, with a line \"-----BEGIN CERTIFICATE-----\"",
            ));
        }
        Ok(found)
    }

    /// Checks that a client can use the CA file and the certificate with its key, as far as they are set.
    pub(crate) fn check_for_client(&self, rules: CertRules) -> Result<(), TlsFileError> {
        if self.get("ca_file").is_some() {
            self.trusted(rules)?;
        }
        if self.get("cert_file").is_some() {
            self.certified_key(&PROVIDER)?;
        }
        Ok(())
    }

    /// The certificates in `ca_file`.
    pub(super) fn trusted(&self, rules: CertRules) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
        let found = self.certificates("ca_file", rules == CertRules::Go)?;
        let unreadable = found
            .iter()
            .filter(|one| RootCertStore::empty().add((*one).clone()).is_err())
            .count();
        if unreadable == found.len() || (unreadable > 0 && rules == CertRules::Curl) {
            return Err(self.error("ca_file", "a certificate can't be read; copy it again"));
        }
        Ok(found)
    }

    fn key(&self) -> Result<PrivateKeyDer<'static>, TlsFileError> {
        let bytes = self.bytes("key_file")?;
        let blocks = blocks(bytes);
        let labelled = blocks
            .iter()
            .find_map(|block| PrivateKeyDer::from_pem_slice(block.as_bytes()).ok());
        // As in Go, the key's format is detected from its bytes, because some tools write the wrong PEM label.
        let detected = PrivateKeyDer::try_from(
            labelled
                .as_ref()
                .map_or(bytes, PrivateKeyDer::secret_der)
                .to_vec(),
        );
        detected.ok().or(labelled).ok_or_else(|| {
            let what = if blocks.iter().any(|block| block.contains("ENCRYPTED")) {
                "the key has a passphrase; write a copy without it: openssl pkey -in FILE -out COPY"
            } else {
                "there is no private key in it; it must be in PEM, as PKCS#8, PKCS#1 or SEC1, and without a passphrase"
            };
            self.error("key_file", what)
        })
    }

    /// A certificate with its chain, its key, and when it expires.
    pub(crate) fn pair(
        &self,
        provider: &Arc<CryptoProvider>,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>, i64), TlsFileError> {
        let (own, not_after) = self.certified_key(provider)?;
        Ok((own.cert, self.key()?, not_after))
    }

    /// Our certificate with its key, and when it expires. This function checks that the key matches the certificate.
    /// The same check in rustls would refuse an X.509 version 1 certificate, and only the peer should decide that.
    pub(super) fn certified_key(
        &self,
        provider: &CryptoProvider,
    ) -> Result<(CertifiedKey, i64), TlsFileError> {
        let chain = self.certificates("cert_file", false)?;
        let key = provider.key_provider.load_private_key(self.key()?).map_err(|_| {
            self.error(
                "key_file",
                format!(
                    "the key can't be used; it must be {USABLE_KEYS}, and a curve must be given by its name"
                ),
            )
        })?;
        let (_, own) = X509Certificate::from_der(&chain[0])
            .map_err(|error| self.error("cert_file", format!("the certificate can't be read: {error}")))?;
        if key
            .public_key()
            .is_some_and(|public| public.as_ref() != own.public_key().raw)
        {
            return Err(self.error(
                "key_file",
                "the key does not belong to the certificate in cert_file",
            ));
        }
        let not_after = own.validity().not_after.timestamp();
        Ok((CertifiedKey::new(chain, key), not_after))
    }
}

/// The blocks of a file in PEM, without the byte order marks and the spaces at the ends of lines that editors add.
fn blocks(bytes: &[u8]) -> Vec<String> {
    let mut blocks = Vec::new();
    for line in String::from_utf8_lossy(bytes).split(['\n', '\r']) {
        let line = line.trim_start_matches('\u{feff}').trim_end();
        if line.starts_with("-----BEGIN ") {
            blocks.push(String::new());
        }
        if let Some(block) = blocks.last_mut() {
            block.extend([line, "\n"]);
        }
    }
    blocks
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {FILE_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

/// The authorities in a file.
pub(crate) fn authorities(contents: &FileContents, key: &'static str) -> Result<RootCertStore, TlsFileError> {
    let mut roots = RootCertStore::empty();
    for certificate in contents.certificates(key, false)? {
        roots
            .add(certificate)
            .map_err(|error| contents.error(key, format!("a certificate can't be read: {error}")))?;
    }
    Ok(roots)
}

/// The authorities that this machine trusts.
pub(crate) fn system_authorities() -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    let found = rustls_native_certs::load_native_certs();
    if !found.certs.is_empty() {
        return Ok(found.certs);
    }
    let why = found
        .errors
        .first()
        .map_or_else(String::new, |error| format!(" ({error})"));
    Err(TlsFileError {
        key: "ca_file",
        problem: format!(
            "this machine has no CA certificates{why}, so no store could be trusted; install them \
             (Debian: ca-certificates), or name a ca_file"
        ),
    })
}
