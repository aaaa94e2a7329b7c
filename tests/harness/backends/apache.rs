//! Apache with mod_dav. Each instance has its own folder and port.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::{free_port, installed};
use crate::harness::gate::TIMEOUT;
use crate::harness::poll::{becomes_true, wait_until_listening};
use crate::harness::processes::send_signal;

const SERVER: &str = "/usr/sbin/apache2";
const MODULES: &str = "/usr/lib/apache2/modules";

/// A running Apache. The server and its children are one process group, which is killed when this is dropped.
pub struct Apache {
    folder: TempDir,
    pub port: u16,
    child: Child,
}

impl Apache {
    pub fn start() -> Apache {
        Apache::with("")
    }

    /// Starts Apache with more lines at the end of its configuration.
    pub fn with(lines: &str) -> Apache {
        installed(SERVER);
        let folder = tempfile::tempdir().unwrap();
        let port = free_port();
        // If root starts Apache, its children run as another user, and that user must be able to write here.
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
        for name in ["www", "www/orders", "locks"] {
            let path = folder.path().join(name);
            fs::create_dir(&path).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        }
        let config = folder.path().join("httpd.conf");
        fs::write(&config, configuration(folder.path(), port) + lines).unwrap();
        let child = Command::new(SERVER)
            .args(["-D", "FOREGROUND", "-f"])
            .arg(&config)
            .stdin(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut apache = Apache { folder, port, child };
        let log = || fs::read_to_string(config.with_file_name("error.log")).unwrap_or_default();
        wait_until_listening(&mut apache.child, port, TIMEOUT, || format!("apache\n{}", log()));
        apache
    }

    pub fn file(&self, target: &str) -> PathBuf {
        self.folder
            .path()
            .join("www")
            .join(target.trim_start_matches('/'))
    }

    /// The first byte of the file. Each writer fills its uploads with its own byte.
    pub fn owner(&self, target: &str) -> Option<u8> {
        fs::read(self.file(target)).ok()?.first().copied()
    }

    /// Waits until Apache has started to write an upload to disk.
    pub fn wait_for_upload(&self) {
        let folder = self.folder.path().join("www/orders");
        let is_temporary =
            |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with(".davfs.tmp");
        let has_begun = || fs::read_dir(&folder).unwrap().flatten().any(is_temporary);
        assert!(soon(has_begun), "Apache did not start to write an upload");
    }

    /// Waits until Apache's sockets hold at least this many bytes that Apache has not read.
    pub fn wait_for_unread(&self, bytes: u64) {
        let port = format!(":{:04X}", self.port);
        let unread = || -> u64 {
            let table = fs::read_to_string("/proc/net/tcp").unwrap();
            let sockets = table
                .lines()
                .skip(1)
                .map(|line| line.split_whitespace().collect::<Vec<_>>());
            // Word 3 is the state (01: established), word 4 the send queue and the receive queue.
            let ours = sockets.filter(|words| words[1].ends_with(&port) && words[3] == "01");
            ours.map(|words| u64::from_str_radix(words[4].split_once(':').unwrap().1, 16).unwrap())
                .sum()
        };
        assert!(
            soon(|| unread() >= bytes),
            "the request did not reach Apache's sockets"
        );
    }

    /// Stops all processes, and waits until all their threads have stopped: a signal takes some time.
    pub fn stop(&self) {
        self.signal(libc::SIGSTOP);
        assert!(soon(|| self.stands_still()), "Apache did not stop");
    }

    fn stands_still(&self) -> bool {
        let group = self.child.id().to_string();
        let of_process = |entry: fs::DirEntry| fs::read_dir(entry.path().join("task")).into_iter().flatten();
        let threads = fs::read_dir("/proc")
            .unwrap()
            .flatten()
            .flat_map(of_process)
            .flatten();
        threads
            .filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok())
            .all(|stat| {
                // The state, the parent and the process group follow the name in parentheses.
                let mut words = stat.rsplit(')').next().unwrap_or("").split_whitespace();
                let state = words.next();
                words.nth(1) != Some(group.as_str()) || state == Some("T")
            })
    }

    /// Sends the signal to all processes of this Apache.
    pub fn signal(&self, signal: i32) {
        send_signal(-self.child.id().cast_signed(), signal);
    }
}

impl Drop for Apache {
    fn drop(&mut self) {
        self.signal(libc::SIGKILL);
        self.child.wait().unwrap();
    }
}

/// The pauses are short, because the tests act in the middle of a request.
fn soon(is: impl FnMut() -> bool) -> bool {
    becomes_true(TIMEOUT, Duration::from_millis(1), is)
}

fn configuration(folder: &Path, port: u16) -> String {
    let folder = folder.display();
    // SAFETY: `geteuid` has no preconditions.
    let user = if unsafe { libc::geteuid() } == 0 {
        "User www-data\nGroup www-data\n"
    } else {
        ""
    };
    format!(
        "ServerRoot {folder}
DefaultRuntimeDir {folder}
PidFile {folder}/httpd.pid
ErrorLog {folder}/error.log
Mutex file:{folder} default
ServerName localhost
Listen 127.0.0.1:{port}
LoadModule mpm_event_module {MODULES}/mod_mpm_event.so
LoadModule authz_core_module {MODULES}/mod_authz_core.so
LoadModule authz_host_module {MODULES}/mod_authz_host.so
LoadModule dav_module {MODULES}/mod_dav.so
LoadModule dav_fs_module {MODULES}/mod_dav_fs.so
{user}StartServers 1
KeepAliveTimeout 5
DavLockDB {folder}/locks/db
DocumentRoot {folder}/www
<Directory {folder}/www>
  Dav On
  Require all granted
</Directory>
"
    )
}
