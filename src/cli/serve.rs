//! `fencegate serve`: loads the configuration, starts the log, and runs the gate until it is told to stop.
//!
//! The gate stores its *marks* (each resource's highest token) in a folder or in etcd. With a wrong, empty folder it
//! would accept stale tokens. So this file takes care that the person who starts it learns of such a folder.

mod pid_one;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use tracing::level_filters::LevelFilter;

use super::error::CliError;
use crate::config::{ConfigProblem, LedgerConfig, LogFormat};
use crate::gate::GateConfig;
use crate::observe::log::{self, LogOptions, LogStyle};
use crate::observe::record;
use crate::protocols;
use crate::server::{self, OnPause, Source};

/// Runs the gate that the configuration at `path` describes.
pub(super) fn run(path: &Path) -> Result<ExitCode, CliError> {
    let (config, warnings) = super::load(path)?;
    // Refuse a folder without marks if there are marks beside the configuration. `server::run` does that too, but
    // here it gets the exit code for a mistake in the configuration.
    if let Some(why) = server::missed_marks(&config.store, path) {
        return Err(CliError::usage(why));
    }
    let on_pause = OnPause::of(&config);
    // With `Die`, a timer kills a gate that was paused past its lease. That doesn't work for PID 1, so PID 1 forks.
    // The fork must come before the log starts its thread.
    if on_pause == OnPause::Die {
        pid_one::fork_if_pid_one()
            .map_err(|error| CliError::runtime(format!("the gate's process can't be started: {error}")))?;
    }
    let file = config.log.file.clone();
    let options = LogOptions {
        style: match config.log.format {
            LogFormat::Text => LogStyle::Text,
            LogFormat::Json => LogStyle::Json,
        },
        level: config.log.level,
        file: file.clone(),
    };
    let log = log::start(options).map_err(|error| {
        CliError::usage(format!(
            "{}: log.file: {} can't be opened: {error}; make its folder, or let fencegate write there",
            path.display(),
            file.clone().unwrap_or_default().display()
        ))
    })?;
    warn_of_the_folder(&config, &warnings);
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let source = Source {
        path: path.to_owned(),
        load: protocols::load,
    };
    let ended = server::run_with(on_pause, config, source, log.lines());
    if let Err(failure) = &ended {
        tracing::error!("{failure}");
        if file.is_some() {
            // A person or a service manager that starts the gate looks at standard error first. That stream may be
            // closed, so an error is ignored.
            let _closed = writeln!(std::io::stderr(), "{failure}");
        }
    }
    log.finish();
    Ok(ended.map_or(ExitCode::from(super::EXIT_FAILURE), |()| ExitCode::SUCCESS))
}

/// Shows the warnings about the marks' folder even if the log hides warnings or goes to a file. A gate that starts
/// with the wrong folder accepts old tokens, so the person who starts it must learn that the folder has no marks.
fn warn_of_the_folder(config: &GateConfig, warnings: &[ConfigProblem]) {
    let LedgerConfig::File { path, .. } = &config.store else {
        return;
    };
    let of_folder = warnings
        .iter()
        .filter(|warning| super::is_store_path_warning(warning));
    let mut lines: Vec<String> = of_folder.map(ConfigProblem::to_string).collect();
    if config.marks_id().is_none() && matches!(path.join("marks").try_exists(), Ok(false)) {
        let folder = std::path::absolute(path).unwrap_or_else(|_| path.clone());
        lines.push(format!("{}: {}", folder.display(), record::NEW_STORE));
    }
    for line in lines {
        if config.log.file.is_some() {
            let _closed = writeln!(std::io::stderr(), "{line}");
        } else if config.log.level < LevelFilter::WARN {
            tracing::error!("{line}");
        }
    }
}
