//! The processes that this process has started, directly or not, as the kernel lists them in `/proc`.

use std::collections::HashSet;
use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

use super::system_calls::is_fatal;

/// A process that runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Process {
    pub(super) id: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    pub(super) is_stopped: bool,
}

/// All processes below this one that still run, each after its parent.
pub(super) fn descendants() -> Vec<Process> {
    descendants_through(|_| true)
}

/// The same without the job of an inner `hold`, which passes signals on itself.
pub(super) fn descendants_without_inner_jobs() -> Vec<Process> {
    let name = fs::read("/proc/self/comm").ok();
    descendants_through(|id| {
        let words = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        words.split(|&byte| byte == 0).nth(1) != Some(b"hold")
            || fs::read(format!("/proc/{id}/comm")).ok() != name
    })
}

/// Only the children of processes that pass `is_open` are listed.
fn descendants_through(is_open: impl Fn(u32) -> bool) -> Vec<Process> {
    let mut ids = Vec::new();
    let mut seen = HashSet::new();
    let mut at = 0;
    // A process whose parent ends during the first round has moved below this one.
    for _ in 0..2 {
        ids.extend(
            children(std::process::id())
                .into_iter()
                .filter(|id| seen.insert(*id)),
        );
        while let Some(&id) = ids.get(at) {
            if is_open(id) {
                ids.extend(children(id).into_iter().filter(|id| seen.insert(*id)));
            }
            at += 1;
        }
    }
    ids.into_iter().filter_map(|id| find(id.cast_signed())).collect()
}

/// The process with this id, unless it has ended.
pub(super) fn find(id: i32) -> Option<Process> {
    // The name in this file is bytes. The kernel cuts it after 15 of them, also inside a letter.
    let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
    parse(&String::from_utf8_lossy(&stat))
}

/// The children of a process, also zombies.
pub(super) fn children(id: u32) -> Vec<u32> {
    let lists: Vec<String> = entries(&format!("/proc/{id}/task"))
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    let ids = lists.join(" ");
    ids.split_ascii_whitespace()
        .filter_map(|id| id.parse().ok())
        .collect()
}

/// Whether this process can open the two files that [`children`] needs. Without them, each list looks empty.
pub(super) fn can_list() -> bool {
    let files = [File::open("/proc/self/stat"), File::open("/proc/self/stat")];
    let mut errors = files.iter().filter_map(|file| file.as_ref().err());
    !errors.any(|error| matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)))
}

/// The entries of a folder in `/proc`. There are none if the process has ended.
pub(super) fn entries(folder: &str) -> impl Iterator<Item = DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}

/// Looks into the `/proc` folder of a process of the job. Root in a container lacks the right to that once the process
/// has changed its user, but may act as that user.
pub(super) fn inspect<T>(id: i32, mut look: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    static MAY_ACT: LazyLock<bool> = LazyLock::new(|| {
        let mut calls = [libc::SYS_setfsuid, libc::SYS_setfsgid].into_iter();
        calls.all(|call| matches!(is_fatal(call), Ok(false)))
    });
    match look() {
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
    let seen = look();
    act_as(own);
    seen
}

/// Reads `ID (NAME) STATE PARENT GROUP SESSION …`. The name may contain spaces and brackets. `None` if the
/// process has ended.
fn parse(stat: &str) -> Option<Process> {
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
    Some(Process {
        id,
        parent: numbers.next()?,
        group: numbers.next()?,
        session: numbers.next()?,
        is_stopped: state == "T",
    })
}

#[cfg(test)]
mod tests {
    use super::{Process, parse};

    #[test]
    fn a_process_is_read_whatever_its_name_is() {
        let process = Process {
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
