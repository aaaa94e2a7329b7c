//! Finds the process that has a socket open, by searching `/proc/PID/fd` for the socket's inode. `hold` uses this to
//! identify the client of a local port.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, io};

use parking_lot::Mutex;

use crate::hold::processes::{entries, with_owner_fallback};

/// The processes and descriptors of earlier clients.
///
/// A search of a large job takes longer than a login. But a worker that connects for each task mostly gets the same
/// descriptor again, so these are tried first.
pub(super) struct UsedDescriptors(Mutex<BTreeSet<(i32, PathBuf)>>);

impl UsedDescriptors {
    pub(super) const fn new() -> UsedDescriptors {
        UsedDescriptors(Mutex::new(BTreeSet::new()))
    }

    /// `list_job` gives the ids of the job's processes, each after its parent.
    pub(super) fn find_owner(&self, inode: u64, list_job: impl FnOnce() -> Vec<i32>) -> Option<i32> {
        let socket = link_of_socket(inode);
        for (id, path) in self.0.lock().iter() {
            if with_owner_fallback(*id, || fs::read_link(path)).is_ok_and(|target| target == socket) {
                return Some(*id);
            }
        }
        let job = list_job();
        let mut children_first = job.iter().rev();
        let (owner, path) = children_first.find_map(|&id| Some((id, find_in_job(id, inode).ok()??)))?;
        let mut used = self.0.lock();
        used.retain(|(id, _)| job.contains(id));
        used.insert((owner, path));
        Some(owner)
    }
}

/// The path of the socket's descriptor in a process of the job. It is an error if that process hides its files.
pub(super) fn find_in_job(pid: i32, inode: u64) -> io::Result<Option<PathBuf>> {
    with_owner_fallback(pid, || {
        fs::read_link(format!("/proc/{pid}/exe")).map(|_| find(pid, inode))
    })
}

pub(super) fn has_open(pid: i32, inode: u64) -> bool {
    find(pid, inode).is_some()
}

fn find(pid: i32, inode: u64) -> Option<PathBuf> {
    let socket = link_of_socket(inode);
    entries(&format!("/proc/{pid}/fd"))
        .map(|file| file.path())
        .find(|path| fs::read_link(path).is_ok_and(|target| target == socket))
}

fn link_of_socket(inode: u64) -> PathBuf {
    format!("socket:[{inode}]").into()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::MetadataExt;
    use std::os::unix::net::UnixDatagram;

    use super::UsedDescriptors;

    fn new_socket() -> (OwnedFd, u64) {
        let socket = File::from(OwnedFd::from(UnixDatagram::unbound().unwrap()));
        let inode = socket.metadata().unwrap().ino();
        (socket.into(), inode)
    }

    #[test]
    fn a_new_socket_at_a_used_descriptor_is_found_without_a_search() {
        let used = UsedDescriptors::new();
        let own = std::process::id().cast_signed();
        let (mut descriptor, first) = new_socket();
        let (other, second) = new_socket();
        assert_eq!(used.find_owner(first, || vec![own]), Some(own));
        assert_eq!(used.find_owner(second, Vec::new), None);
        rustix::io::dup2(other, &mut descriptor).unwrap();
        assert_eq!(used.find_owner(second, || panic!("a search")), Some(own));
        assert_eq!(used.find_owner(first, || vec![own]), None);
    }

    #[test]
    fn the_descriptors_of_ended_processes_are_forgotten() {
        let used = UsedDescriptors::new();
        let own = std::process::id().cast_signed();
        let ended = (i32::MAX, format!("/proc/{}/fd/3", i32::MAX).into());
        used.0.lock().insert(ended.clone());
        let (_socket, inode) = new_socket();
        assert_eq!(used.find_owner(inode, || vec![own]), Some(own));
        assert!(!used.0.lock().contains(&ended));
    }
}
