//! The entry point of the program. All commands are in the library, behind [`fencegate::cli::run`].

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    look_up_without_modules();
    fencegate::cli::run()
}

/// Makes glibc ignore /etc/nsswitch.conf. A static program runs on systems with any glibc, and would crash in
/// the NSS modules that this file names. Since glibc 2.34, `files` and `dns` are built in and need no module.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn look_up_without_modules() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        // SAFETY: both texts end with a zero, and there is no other thread yet. The call only fails for lack of
        // memory.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}
