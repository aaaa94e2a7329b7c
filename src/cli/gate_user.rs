//! Finds the Unix user that a configuration's gate runs as, and tries file access with that user's rights.
//! Commands such as `check` and `init` need that when root runs them: root can read every file, so its own success
//! doesn't show that the gate could start.

mod accounts;

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use self::accounts::UnixAccount;
use super::admin_client::process_of;
use crate::config::{ConfigProblem, LedgerConfig};
use crate::gate::GateConfig;
use crate::protocols;
use crate::setup::draft::UNIT_FILE;

/// The user of a gate that doesn't run as root.
#[derive(Clone)]
pub(super) struct GateUser {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    groups: Vec<u32>,
}

impl GateUser {
    /// The user of this process, with its real groups. `None` if it may read all files.
    ///
    /// Any user can start a process that looks like a gate. So the result must never decide who gets a secret.
    fn of_process(process: &Path) -> Option<GateUser> {
        let status = fs::read_to_string(process.join("status")).ok()?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
        let ids = |name| -> Option<Vec<u32>> {
            field(name)?
                .split_whitespace()
                .map(|id| id.parse().ok())
                .collect()
        };
        let capabilities = u64::from_str_radix(field("CapEff:")?.trim(), 16).ok()?;
        // The last id in each line is the one that counts for file access.
        let user = GateUser {
            uid: ids("Uid:")?.pop()?,
            gid: ids("Gid:")?.pop()?,
            groups: ids("Groups:")?,
        };
        (user.uid != ROOT && capabilities & READS_ALL_FILES == 0).then_some(user)
    }

    /// Infers the gate's user from the owner of the folder with the stored tokens. If that folder is missing or root's,
    /// it is the packaged service's user, provided that `path` is that service's configuration. A service manager can
    /// give the user further groups.
    pub(super) fn infer_from_files(path: &Path, config: &GateConfig) -> Option<GateUser> {
        let marks = match &config.store {
            LedgerConfig::File { path, .. } => fs::metadata(path).ok(),
            LedgerConfig::Etcd(_) | LedgerConfig::Memory => None,
        };
        let Some(marks) = marks.filter(|marks| marks.uid() != ROOT) else {
            return GateUser::packaged().filter(|_| is_packaged(path));
        };
        // The user of a container has no account.
        let without_account = GateUser {
            uid: marks.uid(),
            gid: marks.gid(),
            groups: Vec::new(),
        };
        Some(UnixAccount::with_uid(marks.uid()).map_or(without_account, GateUser::from))
    }

    /// The user of `packaging/fencegate.service`.
    pub(super) fn packaged() -> Option<GateUser> {
        UnixAccount::named(PACKAGED_USER).map(GateUser::from)
    }

    /// Whether this user can open the file. `None` if this process can't act as that user.
    pub(super) fn can_read(&self, path: &Path) -> Option<bool> {
        self.run_as(|| File::open(path).is_ok())
    }

    /// Runs `step` on a thread with this user's rights. `None` unless this process runs as root.
    pub(super) fn run_as<T: Send>(&self, step: impl FnOnce() -> T + Send) -> Option<T> {
        // A user namespace may have only this user, and then forbids a change of the groups.
        if self.uid == ROOT {
            return geteuid().is_root().then(step);
        }
        let uid = Uid::from_raw(self.uid);
        let gid = Gid::from_raw(self.gid);
        let groups: Vec<_> = self.groups.iter().copied().map(Gid::from_raw).collect();
        let as_user = || {
            // The user comes last, because only root may change the groups.
            set_thread_groups(&groups).ok()?;
            set_thread_res_gid(gid, gid, gid).ok()?;
            set_thread_res_uid(uid, uid, uid).ok()?;
            Some(step())
        };
        let on_thread = || std::thread::scope(|scope| scope.spawn(as_user).join().ok().flatten());
        geteuid().is_root().then(on_thread).flatten()
    }
}

impl From<UnixAccount> for GateUser {
    fn from(account: UnixAccount) -> GateUser {
        GateUser {
            uid: account.uid,
            gid: account.gid,
            groups: account.groups(),
        }
    }
}

impl fmt::Display for GateUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UnixAccount::with_uid(self.uid) {
            Some(account) => f.write_str(&account.name.to_string_lossy()),
            None => write!(f, "{}", self.uid),
        }
    }
}

/// A configuration that root can load, and the gate's user can't.
pub(super) struct UnreadableConfig {
    pub(crate) user: GateUser,
    /// Whether a running gate has exactly these rights. Otherwise the user is inferred, and may have further groups.
    pub(crate) is_certain: bool,
    problems: Vec<ConfigProblem>,
}

impl UnreadableConfig {
    /// Loads `text` as the gate's user, and returns the problems if that fails. Root has loaded the same text from
    /// `path` as `config`. `in_use` is the file that the gate runs with.
    pub(super) fn find(
        path: &Path,
        text: &str,
        config: &GateConfig,
        in_use: &Path,
    ) -> Option<UnreadableConfig> {
        let process = geteuid().is_root().then(|| process_of(in_use))?;
        let is_certain = process.is_some();
        let user = match process {
            Some(process) => GateUser::of_process(&process),
            None => GateUser::infer_from_files(in_use, config),
        }?;
        let file = path.display().to_string();
        // Only an installed file must be readable itself. Any other may be a draft that gets its owner later.
        let is_installed = path == in_use && (is_certain || is_packaged(path));
        let problems = user.run_as(|| {
            if is_installed && let Err(error) = File::open(path) {
                let message = format!("the configuration can't be read: {error}");
                return Some(vec![ConfigProblem {
                    file,
                    at: None,
                    message,
                }]);
            }
            let loaded = protocols::parse(&file, text, &|name| std::env::var(name).ok());
            loaded.err().map(|problems| problems.0)
        })??;
        Some(UnreadableConfig {
            user,
            is_certain,
            problems,
        })
    }
}

impl fmt::Display for UnreadableConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.problems {
            writeln!(f, "{problem}")?;
        }
        let user = &self.user;
        write!(
            f,
            "A gate doesn't start as its user {user}. Let that user read these files, as with `chown {user} FILE`, \
             and enter their folders"
        )
    }
}

/// Whether this is the configuration of `packaging/fencegate.service`.
pub(super) fn is_packaged(path: &Path) -> bool {
    let packaged = fs::canonicalize(UNIT_FILE);
    packaged.is_ok_and(|packaged| path.canonicalize().is_ok_and(|path| path == packaged))
}

pub(super) const ROOT: u32 = 0;
const PACKAGED_USER: &std::ffi::CStr = c"fencegate";
/// `CAP_DAC_OVERRIDE` and `CAP_DAC_READ_SEARCH`.
const READS_ALL_FILES: u64 = 0b110;
