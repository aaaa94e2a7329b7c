//! A holder of a lock, and a rival that waits for the same lock. Each job keeps a file locked for as long as
//! it lives, so the kernel knows exactly whether two jobs have overlapped.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::{Accident, Cluster, Fate};
use crate::harness::gate::{program, wait_until};
use crate::harness::pages;
use crate::harness::poll::retry;

pub struct Rivals {
    /// The members that the holder knows. The rival knows all.
    pub view: Vec<usize>,
    holder: Hold,
    rival: Option<Hold>,
    rivals_command: Command,
    folder: TempDir,
}

/// It is killed when it is dropped.
struct Hold(Child);

impl Rivals {
    /// Starts the holder. `None` if the cluster can't be used with this view.
    pub fn start(cluster: &impl Cluster, view: Vec<usize>, name: &str) -> Option<Rivals> {
        let folder = tempfile::tempdir().unwrap();
        let command = |members: &[usize], who: &str| {
            let mut command = Command::new(program());
            command
                .arg("hold")
                .args(cluster.lock(members, name)?)
                .args(["--ttl", &format!("{}ms", cluster.ttl().as_millis())])
                .args(["--", "sh", "-c", JOB, who])
                .envs(cluster.variables())
                .current_dir(folder.path())
                .stderr(File::create(folder.path().join(format!("{who}.log"))).unwrap());
            Some(command)
        };
        let all: Vec<usize> = (0..cluster.members()).rev().collect();
        let rivals_command = command(&all, "rival").expect("a holder can know all members");
        let holder = Hold(command(&view, "holder")?.stdin(Stdio::piped()).spawn().unwrap());
        Some(Rivals {
            view,
            holder,
            rival: None,
            rivals_command,
            folder,
        })
    }

    /// Waits until the holder's job runs, and starts the rival.
    pub fn wait_for_holder(&mut self) {
        wait_until("the holder's job", || {
            let ended = self.holder.0.try_wait().unwrap();
            assert_eq!(ended, None, "{}", self.text("holder.log"));
            self.text("holder.token").ends_with('\n')
        });
        self.rival = Some(Hold(self.rivals_command.stdin(Stdio::null()).spawn().unwrap()));
    }

    pub fn let_holder_end(&mut self) {
        drop(self.holder.0.stdin.take());
    }

    pub fn assert_fate(mut self, accident: Accident, fate: Fate) {
        let codes = (self.holder.code(), self.rival.as_mut().unwrap().code());
        let story = format!(
            "{accident:?}, members {:?}, exit codes {codes:?}\nholder: {}\nrival: {}",
            self.view,
            self.text("holder.log"),
            self.text("rival.log")
        );
        if let Fate::MayOverlap(words) = fate {
            let manual = ["docs/hold.md", "docs/hold-reference.md"]
                .map(pages::page)
                .concat()
                .replace('\n', " ");
            assert!(manual.contains(words), "the manual of hold lacks {words:?}");
        } else {
            assert_eq!(self.text("overlap"), "", "two jobs ran at once: {story}");
        }
        let may_end = fate != Fate::Survives;
        assert!(codes.0 == Some(0) || may_end && codes.0 == Some(76), "{story}");
        assert!(codes.1 == Some(0) || may_end && codes.1 == Some(76), "{story}");
        assert!(self.token("holder") < self.token("rival"), "{story}");
    }

    fn token(&self, who: &str) -> Vec<u128> {
        let text = self.text(&format!("{who}.token"));
        let parts = text.trim().split('.');
        parts.map(|part| part.parse().expect(who)).collect()
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()
    }
}

impl Hold {
    /// Waits for the end. `None` if it doesn't come, or by a signal.
    fn code(&mut self) -> Option<i32> {
        let ended = || self.0.try_wait().unwrap().ok_or(());
        retry(Duration::from_secs(90), Duration::from_millis(20), ended)
            .ok()?
            .code()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let _has_ended = self.0.kill();
        self.0.wait().unwrap();
    }
}

/// The job ignores TERM, and runs until its input ends.
const JOB: &str = "trap '' TERM; exec 9> alive; flock -n 9 || echo $0 >> overlap; \
    echo $FENCING_TOKEN > $0.token; read -r _ || true";
