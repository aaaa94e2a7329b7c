//! Looks up Unix users and their groups in this machine's user database, through the C library.

use std::ffi::{CStr, CString, c_char, c_int};
use std::mem::MaybeUninit;

pub(super) struct UnixAccount {
    pub(crate) name: CString,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl UnixAccount {
    pub(super) fn named(name: &CStr) -> Option<UnixAccount> {
        // SAFETY: the name ends with a zero, and `look_up` passes valid pointers.
        look_up(|entry, buffer, found| unsafe {
            libc::getpwnam_r(name.as_ptr(), entry, buffer.as_mut_ptr(), buffer.len(), found)
        })
    }

    pub(super) fn with_uid(uid: u32) -> Option<UnixAccount> {
        // SAFETY: `look_up` passes valid pointers.
        look_up(|entry, buffer, found| unsafe {
            libc::getpwuid_r(uid, entry, buffer.as_mut_ptr(), buffer.len(), found)
        })
    }

    pub(super) fn groups(&self) -> Vec<u32> {
        let mut groups = vec![self.gid; usize::from(GROUPS_MAX)];
        let mut count = c_int::from(GROUPS_MAX);
        // SAFETY: the name ends with a zero, and the call writes at most `count` groups.
        unsafe { libc::getgrouplist(self.name.as_ptr(), self.gid, groups.as_mut_ptr(), &raw mut count) };
        groups.truncate(usize::try_from(count).unwrap_or_default());
        groups
    }
}

/// `call` is `getpwnam_r` or `getpwuid_r`.
fn look_up(
    call: impl FnOnce(*mut libc::passwd, &mut [c_char], *mut *mut libc::passwd) -> c_int,
) -> Option<UnixAccount> {
    let mut buffer = vec![0; 16 * 1024];
    let mut entry = MaybeUninit::uninit();
    let mut found = std::ptr::null_mut();
    call(entry.as_mut_ptr(), &mut buffer, &raw mut found);
    // SAFETY: if the call has set `found`, that points to `entry`.
    let entry = unsafe { found.as_ref() }?;
    Some(UnixAccount {
        // SAFETY: the name lies in `buffer`, and ends with a zero.
        name: unsafe { CStr::from_ptr(entry.pw_name) }.to_owned(),
        uid: entry.pw_uid,
        gid: entry.pw_gid,
    })
}

const GROUPS_MAX: u16 = 4096;
