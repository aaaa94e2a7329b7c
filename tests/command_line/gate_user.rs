//! Root runs `init --add` and `check` for a gate that has another user.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};

use crate::harness::backends::{ProgramOutput, free_port, run};
use crate::harness::gate::{program, wait_until};
use crate::harness::redis;
use crate::harness::skips::skip;

/// A user and a group without an account.
const GATE: u32 = 54_321;
const OTHER: u32 = 54_322;

/// The user, the group and the mode of a file.
type Access = (u32, u32, u32);

#[test]
fn a_new_secret_is_for_the_gate_and_no_new_reader() {
    let store = store();
    // The owner of the marks, the configuration, the earlier secret, and the new one.
    let table: [(u32, Access, Option<Access>, Access); 7] = [
        (GATE, (0, 0, 0o644), Some((GATE, GATE, 0o600)), (GATE, 0, 0o600)),
        (GATE, (0, 0, 0o644), None, (GATE, 0, 0o600)),
        (OTHER, (0, 0, 0o644), Some((GATE, GATE, 0o600)), (GATE, 0, 0o600)),
        (0, (0, 0, 0o644), Some((0, GATE, 0o640)), (0, GATE, 0o640)),
        (0, (0, GATE, 0o640), None, (0, GATE, 0o640)),
        (0, (GATE, OTHER, 0o640), None, (GATE, 0, 0o600)),
        (0, (0, OTHER, 0o644), Some((0, OTHER, 0o644)), (0, 0, 0o600)),
    ];
    for (marks, file, earlier, wanted) in table {
        let Some(site) = Site::new(marks, file, earlier) else {
            return;
        };
        site.add(&store).assert_success();
        let secrets = site.new_secrets();
        assert!(!secrets.is_empty());
        assert_eq!(
            secrets,
            vec![wanted; secrets.len()],
            "{marks} {file:?} {earlier:?}"
        );
    }
}

#[test]
fn root_is_told_what_the_gates_user_can_not_read() {
    let Some(site) = Site::new(GATE, (0, 0, 0o644), Some((0, 0, 0o600))) else {
        return;
    };
    let checked = site.run("check -c fence.yaml");
    assert!(!checked.assert_success().out.contains(": ok"), "{checked:?}");
    assert!(checked.err.contains("admin.token_file") && checked.err.contains("chown 54321"));

    site.set("token", (GATE, 0, 0o600));
    let _gate = site.serve();
    site.add(&store()).assert_success();
    assert!(
        site.run("check -c fence.yaml")
            .assert_success()
            .out
            .contains(": ok (")
    );
    site.run("reload -c fence.yaml").assert_success();

    site.set("token", (0, 0, 0o600));
    let checked = site.run("check -c fence.yaml");
    assert!(
        checked.code == Some(2) && checked.err.contains("admin.token_file"),
        "{checked:?}"
    );
    site.set("fence.yaml", (0, 0, 0o600));
    let checked = site.run("check -c fence.yaml");
    assert!(
        checked
            .assert_failure()
            .err
            .contains("the configuration can't be read")
    );
}

#[test]
fn a_process_alone_gets_no_secret_and_init_stops() {
    let Some(site) = Site::new(0, (0, 0, 0o644), None) else {
        return;
    };
    site.set("marks", (0, GATE, 0o770));
    let _gate = site.serve();
    let before = fs::read(site.path("fence.yaml")).unwrap();
    let added = site.add(&store());
    assert!(added.assert_failure().err.contains("its user 54321"), "{added:?}");
    assert!(site.new_secrets().is_empty());
    assert_eq!(fs::read(site.path("fence.yaml")).unwrap(), before);
}

fn store() -> redis::Server {
    redis::Server::with(&[
        "user job on >a-password-of-the-job ~* &* +@all",
        "user default off",
    ])
}

/// A folder with a configuration, its marks, and perhaps an admin token.
struct Site(tempfile::TempDir);

/// A gate that is killed when it is dropped.
struct Running(Child);

impl Site {
    fn new(marks: u32, file: Access, token: Option<Access>) -> Option<Site> {
        let site = Site(tempfile::tempdir_in("/tmp").unwrap());
        fs::create_dir(site.path("marks")).unwrap();
        if chown(site.path("marks"), Some(OTHER), Some(GATE)).is_err() {
            skip("only root can give files to other users");
            return None;
        }
        let token_file = token.map(|_| format!(", token_file: {:?}", site.path("token")));
        let text = format!(
            "store: {{ path: {:?} }}\nadmin: {{ bind: '127.0.0.1:{}'{} }}\nlisteners:\n\
             - {{ name: a, bind: '127.0.0.1:{}', upstream: {{ url: 'http://127.0.0.1:2' }}, \
             rules: [{{ name: a, match: {{ path: /a }}, resource: a, token: {{ header: T }} }}] }}\n",
            site.path("marks"),
            free_port(),
            token_file.unwrap_or_default(),
            free_port()
        );
        fs::write(site.path("fence.yaml"), text).unwrap();
        fs::write(site.path("token"), "0123456789abcdef").unwrap();
        site.set(".", (0, 0, 0o755));
        site.set("marks", (marks, marks, 0o750));
        site.set("fence.yaml", file);
        token.inspect(|token| site.set("token", *token));
        Some(site)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn set(&self, name: &str, (user, group, mode): Access) {
        chown(self.path(name), Some(user), Some(group)).unwrap();
        fs::set_permissions(self.path(name), Permissions::from_mode(mode)).unwrap();
    }

    fn run(&self, words: &str) -> ProgramOutput {
        run(Command::new(program())
            .args(words.split(' '))
            .current_dir(&self.0))
    }

    /// The new listener gets the first free port from Redis's usual one on. Other tests may take that, so it is replaced.
    fn add(&self, store: &redis::Server) -> ProgramOutput {
        let url = format!("redis://job:a-password-of-the-job@127.0.0.1:{}", store.port);
        let added = self.run(&format!("init --add --name second {url}"));
        let text = fs::read_to_string(self.path("fence.yaml")).unwrap();
        let with_free_port = |line: &str| match line.trim().starts_with("bind:") {
            true => format!("  bind: '127.0.0.1:{}'\n", free_port()),
            false => format!("{line}\n"),
        };
        fs::write(
            self.path("fence.yaml"),
            text.lines().map(with_free_port).collect::<String>(),
        )
        .unwrap();
        added
    }

    fn new_secrets(&self) -> Vec<Access> {
        let is_secret = |name: &str| name.starts_with("fence.") && name != "fence.yaml";
        let files = fs::read_dir(&self.0).unwrap().flatten();
        let secrets = files.filter(|file| is_secret(&file.file_name().to_string_lossy()));
        let about = secrets.map(|file| file.metadata().unwrap());
        about
            .map(|about| (about.uid(), about.gid(), about.mode() & 0o777))
            .collect()
    }

    fn serve(&self) -> Running {
        // The user may be unable to enter the program's folder.
        let program = File::open(program()).unwrap();
        let mut command = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()));
        command.args(["serve", "-c", "fence.yaml"]).current_dir(&self.0);
        command
            .uid(GATE)
            .gid(GATE)
            .stderr(File::create(self.path("log")).unwrap());
        let gate = Running(command.spawn().unwrap());
        wait_until("the start", || {
            fs::read_to_string(self.path("log")).unwrap().contains(" ready ")
        });
        gate
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
