//! Records which signals were ignored or blocked when `fencegate hold` was started, for example by `nohup`. `hold`
//! changes both for itself, and restores the original state for the user's command between fork and exec.

use std::mem::zeroed;
use std::ptr::{null, null_mut};
use std::sync::OnceLock;

use super::{all_numbers, set_of};

struct InheritedSignals {
    ignored: libc::sigset_t,
    blocked: libc::sigset_t,
}

static INHERITED: OnceLock<InheritedSignals> = OnceLock::new();

/// The loader calls this before `main`, because Rust's runtime sets SIGPIPE to ignored at its start.
#[used]
#[unsafe(link_section = ".init_array")]
static RECORD: extern "C" fn() = record;

extern "C" fn record() {
    // SAFETY: all zeros is a valid `sigaction` and a valid set, and the calls only fill them.
    INHERITED.get_or_init(|| unsafe {
        let is_ignored = |number: &i32| {
            let mut action: libc::sigaction = zeroed();
            libc::sigaction(*number, null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
        };
        let mut blocked = zeroed();
        libc::sigprocmask(libc::SIG_BLOCK, null(), &raw mut blocked);
        InheritedSignals {
            ignored: set_of(all_numbers().filter(is_ignored)),
            blocked,
        }
    });
}

pub(super) fn is_ignored(number: i32) -> bool {
    // SAFETY: the set lives through the call.
    let has = |inherited: &InheritedSignals| unsafe {
        libc::sigismember(&raw const inherited.ignored, number) == 1
    };
    INHERITED.get().is_some_and(has)
}

/// Restores the inherited signal state in this process. It may be called between fork and exec.
pub(in crate::hold) fn restore() {
    for number in all_numbers() {
        // With CHLD ignored, a program couldn't get the exit status of its children. flock(1) resets it too.
        let action = match is_ignored(number) && number != libc::SIGCHLD {
            true => libc::SIG_IGN,
            false => libc::SIG_DFL,
        };
        // SAFETY: no memory is involved.
        unsafe { libc::signal(number, action) };
    }
    let blocked = INHERITED.get().map_or(set_of([]), |inherited| inherited.blocked);
    // SAFETY: the set lives through the call.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const blocked, null_mut()) };
}
