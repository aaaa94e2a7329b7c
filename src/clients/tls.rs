//! Loads the TLS files for a connection to an outside service. Each new connection reads them, so renewed certificates
//! need no restart.
//!
//! A certificate and its key are replaced one after the other, and a file may be half written. While the files can't be
//! used, a connection gets their last usable content. That cache belongs to the process and not to one client, because a
//! reload or a failover can create a new client at such a moment.

use std::collections::BTreeMap;
use std::path::PathBuf;

use parking_lot::Mutex;

use super::warnings::warn;
use crate::net::{
    CertRules, CertVerifier, ClientTls, ClientTlsFiles, FileContents, TlsFileError, VerifyLevel,
};

/// TLS settings that verify a server's certificate chain and its name.
#[derive(Clone, Debug)]
pub(crate) struct ServiceTls {
    pub(crate) files: ClientTlsFiles,
    /// The standard client, such as a Go program or a database's driver, whose rules for certificates are followed.
    pub(crate) like: CertRules,
    /// The name that the server's certificate must have. `None` leaves that to [`ClientTls::for_host`].
    pub(crate) name: Option<String>,
}

/// The last usable content of a CA file, or of a certificate and its key, by their paths.
static LAST_USABLE: Mutex<BTreeMap<Vec<PathBuf>, Vec<Vec<u8>>>> = Mutex::new(BTreeMap::new());

impl ServiceTls {
    /// Reads the files for one new connection.
    pub(crate) fn load(&self) -> Result<ClientTls, TlsFileError> {
        let contents = read(&self.files, self.like);
        let check = CertVerifier::new(&contents, self.like, VerifyLevel::OriginAndName)?;
        let alpn = self.files.alpn.or(Some("http/1.1"));
        ClientTls::of_contents(contents, check, self.name.as_deref(), alpn)
    }
}

/// Reads the files, or falls back on their last usable content. The result is unusable only if they never were usable.
pub(crate) fn read(files: &ClientTlsFiles, like: CertRules) -> FileContents {
    let all = files.read().0.into_iter();
    let (authority, pair) = all.partition(|(key, ..)| *key == "ca_file");
    let parts = [pair, authority].map(|part| or_last_usable(FileContents(part), like).0);
    FileContents(parts.into_iter().flatten().collect())
}

fn or_last_usable(mut contents: FileContents, like: CertRules) -> FileContents {
    let paths = Vec::from_iter(contents.0.iter().map(|(_, path, _)| path.clone()));
    let Err(invalid) = contents.check_for_client(like) else {
        let bytes = contents.0.iter().flat_map(|(.., bytes)| bytes).cloned();
        LAST_USABLE.lock().insert(paths, bytes.collect());
        return contents;
    };
    let earlier = LAST_USABLE.lock().get(&paths).cloned();
    if let Some(earlier) = earlier {
        warn_of_renewal(&invalid.for_options("the CA's file", &paths[0].display().to_string()));
        for ((.., bytes), earlier) in contents.0.iter_mut().zip(earlier) {
            *bytes = Ok(earlier);
        }
    }
    contents
}

pub(crate) fn warn_of_renewal(problem: &str) {
    warn(&format!(
        "the files for TLS have changed and can't be used, so the earlier ones stay in use until they can: {problem}"
    ));
}
