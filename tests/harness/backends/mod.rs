//! Real stores and real client programs. Each server gets its own folder and port. Each client program runs
//! with a time limit.
//!
//! A test is skipped if a program that it needs is not installed. `.ci/setup` installs all of them.

mod apache;
mod namespace;
mod nginx;
mod s3;

use std::path::Path;
use std::process::{Command, Stdio};

pub use self::apache::Apache;
pub use self::namespace::Namespace;
pub use self::nginx::Nginx;
pub use self::s3::{ACCESS_KEY, S3, SECRET_KEY};
pub use super::ports::free_port;
pub use super::programs::{installed, python, python_with};

/// A command that is killed after five minutes. Its environment has no settings of the user.
#[track_caller]
pub fn program(path: &str, folder: &Path) -> Command {
    let mut command = Command::new(installed("/usr/bin/timeout"));
    command
        .args(["-k", "5", "300", installed(path)])
        .current_dir(folder)
        .env_clear()
        .envs([("PATH", "/usr/bin:/bin"), ("LC_ALL", "C.UTF-8")])
        .env("HOME", folder)
        .stdin(Stdio::null());
    command
}

/// The output and the exit code of a program that has ended.
#[derive(Debug)]
pub struct ProgramOutput {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl ProgramOutput {
    /// Asserts that the program has succeeded.
    #[track_caller]
    pub fn assert_success(&self) -> &Self {
        assert_eq!(self.code, Some(0), "{}\n{}", self.out, self.err);
        self
    }

    /// Asserts that the program has failed by itself: `timeout` did not have to end it.
    #[track_caller]
    pub fn assert_failure(&self) -> &Self {
        let code = self.code.expect("a signal killed the program");
        assert!(
            code != 0 && code != 124,
            "exit code {code}: {}\n{}",
            self.out,
            self.err
        );
        self
    }
}

/// Runs a program to its end.
#[track_caller]
pub fn run(command: &mut Command) -> ProgramOutput {
    let output = command.output().unwrap();
    ProgramOutput {
        code: output.status.code(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
