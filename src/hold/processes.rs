//! Reads process information from `/proc`; see proc(5). `fencegate hold` uses it to list the processes of its job (the
//! user's command and its descendants), so that it can signal them and wait for all of them.

use std::collections::HashSet;
use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::system_calls::is_fatal_syscall;

/// A running process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ProcessInfo {
    pub(super) id: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    pub(super) is_stopped: bool,
}

/// Signals, as `/proc` shows them: bit 0 stands for signal 1.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct SignalSet(u64);

/// The id of the subreaper, the process below which the job runs. It is 0 if that is `hold` itself.
static REAPER: AtomicU32 = AtomicU32::new(0);
/// The id of a helper child of `hold` that doesn't belong to the job, or 0.
static EXCLUDED_CHILD: AtomicU32 = AtomicU32::new(0);

/// From now on, only the processes below this reaper are listed. `None` stands for this process.
pub(super) fn set_reaper(reaper: Option<u32>) {
    REAPER.store(reaper.unwrap_or(0), Relaxed);
}

/// Excludes this child from all later lists. `None` ends the exclusion.
pub(super) fn set_excluded_child(child: Option<u32>) {
    EXCLUDED_CHILD.store(child.unwrap_or(0), Relaxed);
}

/// The direct children of the job's subreaper, including zombies.
pub(super) fn reaper_children() -> Vec<u32> {
    match REAPER.load(Relaxed) {
        0 => own_children(),
        reaper => children(reaper),
    }
}

/// The children of this process, including zombies.
pub(super) fn own_children() -> Vec<u32> {
    let mut all = children(std::process::id());
    all.retain(|id| *id != EXCLUDED_CHILD.load(Relaxed));
    all
}

/// All running processes below the subreaper, each after its parent.
pub(super) fn descendants() -> Vec<ProcessInfo> {
    descendants_through(|_| true)
}

/// Like [`descendants`], but without the job of a nested `hold`, which passes signals on itself.
pub(super) fn descendants_without_inner_jobs() -> Vec<ProcessInfo> {
    let name = fs::read("/proc/self/comm").ok();
    descendants_through(|id| {
        let words = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        words.split(|&byte| byte == 0).nth(1) != Some(b"hold")
            || fs::read(format!("/proc/{id}/comm")).ok() != name
    })
}

/// Lists the descendants, but doesn't descend below a process for which `may_descend` is false.
fn descendants_through(may_descend: impl Fn(u32) -> bool) -> Vec<ProcessInfo> {
    let mut ids = Vec::new();
    let mut seen = HashSet::new();
    let mut at = 0;
    // Walk twice. If a parent exits during the first walk, its child has moved up to the subreaper.
    for _ in 0..2 {
        ids.extend(reaper_children().into_iter().filter(|id| seen.insert(*id)));
        while let Some(&id) = ids.get(at) {
            if may_descend(id) {
                ids.extend(children(id).into_iter().filter(|id| seen.insert(*id)));
            }
            at += 1;
        }
    }
    ids.into_iter().filter_map(|id| find(id.cast_signed())).collect()
}

/// The process with this id, unless it has ended.
pub(super) fn find(id: i32) -> Option<ProcessInfo> {
    // The process name in this file need not be UTF-8. The kernel cuts it after 15 bytes, even inside a character.
    let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
    parse(&String::from_utf8_lossy(&stat))
}

/// The signals that are pending for a process, because it blocks them.
pub(super) fn pending(id: i32) -> SignalSet {
    SignalSet::read(id, "ShdPnd:").unwrap_or_default()
}

/// Whether a process has a handler for this signal.
pub(super) fn has_handler(id: i32, signal: i32) -> bool {
    SignalSet::read(id, "SigCgt:").is_some_and(|mut caught| caught.remove(signal))
}

impl SignalSet {
    fn read(id: i32, field: &str) -> Option<SignalSet> {
        let status = fs::read(format!("/proc/{id}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let digits = status.lines().find_map(|line| line.strip_prefix(field))?;
        u64::from_str_radix(digits.trim(), 16).ok().map(SignalSet)
    }

    pub(super) fn add(&mut self, more: SignalSet) {
        self.0 |= more.0;
    }

    /// Removes the signal, and returns whether the set had it.
    pub(super) fn remove(&mut self, signal: i32) -> bool {
        let bit = 1 << (signal - 1);
        let had = self.0 & bit != 0;
        self.0 &= !bit;
        had
    }
}

/// The process group of `hold`. This uses libc, because rustix's ids can't be 0. In a container, a group or session
/// whose leader is outside has the id 0.
pub(super) fn own_group() -> i32 {
    // SAFETY: no memory is involved.
    unsafe { libc::getpgrp() }
}

pub(super) fn own_session() -> i32 {
    // SAFETY: no memory is involved.
    unsafe { libc::getsid(0) }
}

/// The children of a process, including zombies.
fn children(id: u32) -> Vec<u32> {
    let lists: Vec<String> = entries(&format!("/proc/{id}/task"))
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    let ids = lists.join(" ");
    ids.split_ascii_whitespace()
        .filter_map(|id| id.parse().ok())
        .collect()
}

/// Whether `/proc` lists the children of this process. It may be missing, or belong to another namespace.
pub(super) fn has_own_proc() -> bool {
    let id = std::process::id().to_string();
    fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == id.as_str())
        && fs::exists(format!("/proc/{id}/task/{id}/children")).unwrap_or(false)
}

/// Whether two more files can be opened, as [`children`] needs. At the limit of open files, each list looks empty.
pub(super) fn can_list() -> bool {
    let files = [File::open("/proc/self/stat"), File::open("/proc/self/stat")];
    let mut errors = files.iter().filter_map(|file| file.as_ref().err());
    !errors.any(|error| matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)))
}

/// The entries of a folder in `/proc`. There are none if the process has ended.
pub(super) fn entries(folder: &str) -> impl Iterator<Item = DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

/// Runs `read`, which reads from the `/proc` folder of the process `id`. If that is denied, it runs again with the file
/// system ids of the process's owner. Root in a container needs this for a process that has changed its user.
pub(super) fn with_owner_fallback<T>(id: i32, mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    static MAY_ACT: LazyLock<bool> = LazyLock::new(|| {
        let mut calls = [libc::SYS_setfsuid, libc::SYS_setfsgid].into_iter();
        calls.all(|call| matches!(is_fatal_syscall(call), Ok(false)))
    });
    match read() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && *MAY_ACT => {}
        seen => return seen,
    }
    // SAFETY: no memory is involved. Only this thread changes, and each call returns the former id.
    let act_as = |(user, group)| unsafe {
        (
            libc::setfsuid(user).cast_unsigned(),
            libc::setfsgid(group).cast_unsigned(),
        )
    };
    let owner = fs::metadata(format!("/proc/{id}"))?;
    let own = act_as((owner.uid(), owner.gid()));
    let seen = read();
    act_as(own);
    seen
}

/// Reads `ID (NAME) STATE PARENT GROUP SESSION …`. The name may contain spaces and brackets. `None` if the
/// process has ended.
fn parse(stat: &str) -> Option<ProcessInfo> {
    let id = stat.split(' ').next()?.parse().ok()?;
    let mut words = stat.rsplit_once(") ")?.1.split(' ');
    let state = words.next()?;
    // The state is that of the first thread, which may end before the others.
    let has_more_threads = words
        .clone()
        .nth(16)
        .is_some_and(|count| !matches!(count, "0" | "1"));
    if matches!(state, "Z" | "X") && !has_more_threads {
        return None;
    }
    let mut numbers = words.map_while(|word| word.parse().ok());
    Some(ProcessInfo {
        id,
        parent: numbers.next()?,
        group: numbers.next()?,
        session: numbers.next()?,
        is_stopped: state == "T",
    })
}

#[cfg(test)]
mod tests {
    use super::{ProcessInfo, parse};

    #[test]
    fn a_process_is_read_whatever_its_name_is() {
        let process = ProcessInfo {
            id: 7,
            parent: 1,
            group: 5,
            session: 3,
            is_stopped: false,
        };
        assert_eq!(parse("7 (a) b) S 1 5 3 0 -1"), Some(process));
        assert_eq!(parse("7 (a) Z 1 5 3 0 -1"), None);
    }
}
