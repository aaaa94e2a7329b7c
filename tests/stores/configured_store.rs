//! A configuration file with its store, and the command `fencegate store` for it.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::marks::ledger::file::OfflineLedger;
use fencegate::internals::marks::ledger::{Ledger, LedgerContents, Mark, MarkChange};

use crate::stores::ledger::{change, fast_folder, open_with, raise, reset};

pub const SETTLE: Duration = Duration::from_secs(60);

/// A folder with the configuration `gate.yaml`. A file store is in its folder `data`.
pub struct ConfiguredStore(tempfile::TempDir);

impl ConfiguredStore {
    pub fn new() -> ConfiguredStore {
        ConfiguredStore::with("{ kind: file, path: ./data }")
    }

    /// `store_config` is the value of the key `store` in the configuration.
    pub fn with(store_config: &str) -> ConfiguredStore {
        let store = ConfiguredStore(fast_folder());
        store.write(
            "gate.yaml",
            format!(
                "store: {store_config}\nlisteners:\n  - name: a\n    bind: \"127.0.0.1:8080\"\n    upstream: \
                 {{ url: \"http://127.0.0.1:9000\" }}\n    rules:\n      - {{ name: r, match: {{ path: \"/{{b}}/{{*k}}\" }}, \
                 resource: \"{{b}}\", token: {{ header: T }} }}\n"
            ),
        );
        store
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn folder(&self) -> PathBuf {
        self.path("data")
    }

    pub fn write(&self, name: &str, text: impl AsRef<[u8]>) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Writes the marks a=5, b=9 and c=7.1, and two resets of b. Then the store is closed cleanly, or
    /// dropped.
    pub fn fill(&self, settle: Duration, clean: bool) {
        let opened = open_with(&self.folder(), settle).unwrap();
        let pair = Mark {
            token: Token(7 << 64 | 1),
            format: TokenFormat::Pair,
            raised_at_ms: 1_700_000_000_321,
        };
        let changes = [
            raise("a", 5),
            raise("b", 99),
            reset("b", 3, "a typo"),
            reset("b", 4, "another\none"),
            raise("b", 9),
            MarkChange::Raise {
                name: "c".into(),
                mark: pair,
            },
        ];
        for each in changes {
            change(&opened.ledger, each).unwrap();
        }
        if clean {
            opened.ledger.close(true).unwrap();
        }
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_fencegate"));
        command.arg("store").args(arguments).args(["-c", "gate.yaml"]);
        command.current_dir(self.0.path());
        command
    }

    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that must succeed. Returns its standard output.
    pub fn run_ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command that must fail. Returns its standard error and its exit code.
    pub fn run_refused(&self, arguments: &[&str]) -> (String, i32) {
        let output = self.run(arguments);
        assert!(!output.status.success(), "{output:?}");
        let code = output.status.code().expect("it wasn't ended by a signal");
        (String::from_utf8(output.stderr).unwrap(), code)
    }

    pub fn contents(&self) -> LedgerContents {
        OfflineLedger::read(&self.folder()).unwrap().0
    }

    /// The content of each file of the store.
    pub fn bytes(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let files = fs::read_dir(self.folder()).unwrap();
        let mut files: Vec<_> = files
            .map(|file| file.unwrap().path())
            .map(|path| (path.clone(), fs::read(path).unwrap()))
            .collect();
        files.sort();
        files
    }
}
