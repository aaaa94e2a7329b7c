//! Files with secrets for `upstream.credentials`.

use std::fs;

use tempfile::TempDir;

use crate::harness::gate::{Conn, Gate};

/// A folder with secrets.
pub struct Secrets(TempDir);

impl Secrets {
    pub fn folder() -> Secrets {
        Secrets(tempfile::tempdir().unwrap())
    }

    /// Writes or replaces a file in one step, and returns its path.
    pub fn put(&self, name: &str, secret: &str) -> String {
        let (new, path) = (self.0.path().join("new"), self.0.path().join(name));
        fs::write(&new, format!("{secret}\n")).unwrap();
        fs::rename(new, &path).unwrap();
        path.display().to_string()
    }
}

/// Asserts that the gate's configuration, metrics and log don't show the secret.
#[track_caller]
pub fn assert_hidden(gate: &Gate, secret: &str) {
    let admin = |path: &str| {
        let reply = Conn::open(gate.admin)
            .send(format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"))
            .reply();
        assert_eq!(reply.status, 200);
        String::from_utf8(reply.body).unwrap()
    };
    for text in [admin("/api/v1/config"), admin("/metrics"), gate.log()] {
        assert!(!text.contains(secret), "{text}");
    }
}
