//! Child processes and temporary folders for `fencegate demo` and `init`. No child outlives this process, even if
//! this process is killed.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Signal, getppid, set_parent_process_death_signal, setsid};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use crate::base::clock::wall_ms;
use crate::cli::error::CliError;

/// The timeout for each wait on a child process.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// For `map_err`: makes an error that says `what` has failed, followed by the cause.
pub(crate) fn with_context<E: std::fmt::Display>(what: impl std::fmt::Display) -> impl FnOnce(E) -> CliError {
    move |error| CliError::runtime(format!("{what}\n  because: {error}"))
}

/// This program, to be run with other arguments.
pub(crate) fn this_program() -> Result<Command, CliError> {
    let program = std::env::current_exe().map_err(with_context("this program can't be found"))?;
    Ok(Command::new(program))
}

/// Starts a process. It is killed when its [`Child`] is dropped, and when this process dies.
pub(crate) fn start(command: &mut Command) -> Result<Child, CliError> {
    let parent = rustix::process::getpid();
    command.kill_on_drop(true);
    // SAFETY: between fork and exec only system calls are made, and nothing is allocated.
    unsafe {
        command.pre_exec(move || {
            // In its own session, the child doesn't get the terminal's Ctrl-C, and the parent ends it instead. A job
            // of `hold` then also gets its own process group.
            setsid()?;
            set_parent_process_death_signal(Some(Signal::KILL))?;
            // If the parent died before the call above, no signal will come.
            match getppid() == Some(parent) {
                true => Ok(()),
                false => Err(std::io::ErrorKind::BrokenPipe.into()),
            }
        });
    }
    let started = command.spawn();
    started.map_err(with_context(format!("{:?} can't be started", command.as_std())))
}

/// Starts a program whose output goes to a file.
pub(crate) fn start_logged(command: &mut Command, log: &Path) -> Result<Child, CliError> {
    let unwritten = || with_context(format!("{} can't be written", log.display()));
    let out = std::fs::File::create(log).map_err(unwritten())?;
    let err = out.try_clone().map_err(unwritten())?;
    start(command.stdin(Stdio::null()).stdout(out).stderr(err))
}

/// Sends a signal, such as SIGSTOP to pause the process or SIGCONT to resume it.
#[cfg(feature = "demo")]
pub(crate) fn signal(process: &Child, signal: Signal) -> Result<(), CliError> {
    use rustix::process::{Pid, kill_process};
    // The child has not been waited for, so no other process can have its id.
    let id = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    match id.map(|id| kill_process(id, signal)) {
        Some(Ok(())) => Ok(()),
        _ => Err(CliError::runtime("a process of the demo has ended too early")),
    }
}

/// Polls every few milliseconds until `probe` returns a value. If the process ends first or takes too long, the error
/// has the last lines of its log.
pub(crate) async fn wait_for<T>(
    what: &str,
    process: &mut Child,
    log: &Path,
    mut probe: impl AsyncFnMut() -> Option<T>,
) -> Result<T, CliError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = probe().await {
            return Ok(found);
        }
        let ended = process.try_wait().ok().flatten();
        if ended.is_some() || Instant::now() > deadline {
            let how = ended.map_or("it is not ready in time".to_owned(), |status| status.to_string());
            let text = std::fs::read_to_string(log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let end = lines[lines.len().saturating_sub(5)..].join("\n");
            return Err(CliError::runtime(format!("{what} did not start: {how}\n{end}")));
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Makes a folder that only this user can read.
pub(crate) fn make_folder(command: &str) -> Result<PathBuf, CliError> {
    let name = format!("fencegate-{command}-{}-{}", std::process::id(), wall_ms());
    let path = std::env::temp_dir().join(name);
    let made = std::fs::DirBuilder::new().mode(0o700).create(&path);
    made.map_err(with_context(format!("{} can't be made", path.display())))?;
    Ok(path)
}

/// Waits until all children have ended. Each was killed when its [`Child`] was dropped.
#[cfg(feature = "demo")]
pub(crate) fn reap_children() {
    use rustix::process::{WaitOptions, wait};
    while wait(WaitOptions::empty()).is_ok() {}
}
