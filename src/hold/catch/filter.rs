//! Builds and installs the seccomp BPF filter for `fencegate hold --catch`, which redirects the connections of the job
//! (the user's command) to a gate.
//!
//! The filter hands each `connect` of the job to `hold`. It blocks the other ways to open a TCP connection: TCP Fast
//! Open and io_uring. They fail as on a kernel that lacks them, so programs fall back to `connect`.

use std::io;
use std::mem::offset_of;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

use libc::{BPF_JEQ, BPF_JGE, BPF_JSET, c_long, c_ulong, seccomp_data, sock_filter};

use super::CatchError;
use crate::base::context::ContextError;

type BpfProgram = Vec<sock_filter>;

/// The kernel's number for this architecture, and the calls by which its 32-bit programs could connect: `connect`,
/// `sendto`, `sendmsg`, `sendmmsg`, and on x86 `socketcall`.
const ARCHITECTURE: Option<(u32, &[c_long])> = if cfg!(target_arch = "x86_64") {
    Some((0xC000_003E, &[362, 369, 370, 345, 102]))
} else if cfg!(all(target_arch = "aarch64", target_endian = "little")) {
    Some((0xC000_00B7, &[283, 290, 296, 374]))
} else {
    None
};
/// The lowest system call number of the x32 ABI.
const X32: u32 = 0x4000_0000;

/// Whether a 64-bit program of this machine's architecture has made the call.
pub(super) fn is_native(call: &seccomp_data) -> bool {
    ARCHITECTURE.is_some_and(|(own, _)| own == call.arch)
}

/// The system calls that the filter hands to `hold`, besides `connect`.
#[derive(Clone, Copy)]
pub(super) struct InterceptedCalls {
    /// `socket`, `bind` and `listen`. [`super::sockets`] needs them if it creates the job's sockets itself.
    pub(super) new_sockets: bool,
    /// `getpeername`.
    pub(super) peer_names: bool,
}

fn program(intercepted: InterceptedCalls) -> Result<BpfProgram, CatchError> {
    let (own, foreign) = ARCHITECTURE.ok_or(CatchError::MissingFeature("it needs x86-64 or arm64"))?;
    let allow = return_action(libc::SECCOMP_RET_ALLOW);
    let report = return_action(libc::SECCOMP_RET_USER_NOTIF);
    let fail = |code: i32| return_action(libc::SECCOMP_RET_ERRNO | code.cast_unsigned());
    let on = |call: c_long, then: &[sock_filter]| when(BPF_JEQ, call as u32, then);
    let argument = |at: usize| load(offset_of!(seccomp_data, args) + 8 * at);
    let number = load(offset_of!(seccomp_data, nr));

    let mut native = [number.clone(), on(libc::SYS_connect, &report)].concat();
    let fast_open = when(
        BPF_JSET,
        libc::MSG_FASTOPEN.cast_unsigned(),
        &fail(libc::EOPNOTSUPP),
    );
    for (call, flags_at) in [
        (libc::SYS_sendto, 3),
        (libc::SYS_sendmsg, 2),
        (libc::SYS_sendmmsg, 3),
    ] {
        native.extend(on(call, &[&argument(flags_at)[..], &fast_open, &allow].concat()));
    }
    if intercepted.peer_names {
        native.extend(on(libc::SYS_getpeername, &report));
    }
    if intercepted.new_sockets {
        let families = [libc::AF_INET, libc::AF_INET6].map(|family| on(family.into(), &report));
        native.extend(on(
            libc::SYS_socket,
            &[&argument(0)[..], &families.concat(), &allow].concat(),
        ));
        native.extend(
            [libc::SYS_bind, libc::SYS_listen]
                .map(|call| on(call, &report))
                .concat(),
        );
    }
    native.extend(&allow);

    Ok([
        number.clone(),
        when(BPF_JGE, X32, &fail(libc::ENOSYS)),
        // These two have the same numbers on all architectures.
        on(libc::SYS_io_uring_setup, &fail(libc::ENOSYS)),
        on(libc::SYS_io_uring_enter, &fail(libc::ENOSYS)),
        load(offset_of!(seccomp_data, arch)),
        when(BPF_JEQ, own, &native),
        number,
        foreign.iter().flat_map(|call| on(*call, &report)).collect(),
        allow,
    ]
    .concat())
}

/// Puts the calling thread under the filter, and returns the descriptor that receives its notifications.
pub(super) fn install(mut intercepted: InterceptedCalls) -> Result<OwnedFd, CatchError> {
    // With this flag of Linux 5.19, no signal interrupts a call that `hold` has begun to serve.
    let mut flags = libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    let mut may_gain_privileges = true;
    loop {
        let error = match set_filter(
            &program(intercepted)?,
            flags | libc::SECCOMP_FILTER_FLAG_NEW_LISTENER,
        ) {
            Ok(listener) => return Ok(listener),
            Err(error) => error,
        };
        match error.raw_os_error() {
            Some(libc::EINVAL) if flags != 0 => {
                flags = 0;
                // Without the flag, a signal can interrupt the call. `hold` could then write the result of
                // `getpeername` into memory that the thread already uses for something else.
                intercepted.peer_names = false;
            }
            Some(libc::EACCES) if std::mem::take(&mut may_gain_privileges) => {
                rustix::thread::set_no_new_privs(true).map_err(io::Error::from)?;
            }
            Some(libc::EPERM | libc::EACCES | libc::ENOSYS) => return Err(CatchError::Forbidden("seccomp")),
            Some(libc::EBUSY) => {
                return Err(CatchError::MissingFeature(
                    "a process can have only one seccomp listener, and an outer hold --catch or the container has it",
                ));
            }
            _ => {
                let refusal =
                    ContextError::new("the system refuses a seccomp filter with a listener: ", error);
                return Err(CatchError::Unsupported(refusal.into()));
            }
        }
    }
}

fn set_filter(program: &[sock_filter], flags: c_ulong) -> io::Result<OwnedFd> {
    let program = libc::sock_fprog {
        len: u16::try_from(program.len()).expect("the program is short"),
        filter: program.as_ptr().cast_mut(),
    };
    // SAFETY: the kernel only reads the program, and returns a new descriptor.
    unsafe {
        match libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const program,
        ) {
            ..0 => Err(io::Error::last_os_error()),
            listener => Ok(OwnedFd::from_raw_fd(listener as RawFd)),
        }
    }
}

/// Loads 32 bits of the call's data.
fn load(offset: usize) -> BpfProgram {
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as u32, 0)
}

fn return_action(action: u32) -> BpfProgram {
    instruction(libc::BPF_RET, action, 0)
}

/// A conditional block: runs `then` only if the loaded value passes the test.
fn when(test: u32, value: u32, then: &[sock_filter]) -> BpfProgram {
    let skipped = u8::try_from(then.len()).expect("the program is short");
    [&instruction(libc::BPF_JMP | test, value, skipped), then].concat()
}

fn instruction(code: u32, k: u32, jf: u8) -> BpfProgram {
    let code = code as u16;
    let jt = 0;
    vec![sock_filter { code, jt, jf, k }]
}
