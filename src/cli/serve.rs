//! `fencegate serve`: runs the gate until it is told to stop.

mod process_one;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use tracing::level_filters::LevelFilter;

use super::failed::Failed;
use crate::config::{LogFormat, Problem, Store};
use crate::gate::Config;
use crate::observe::log::{self, Options, Style};
use crate::observe::record;
use crate::protocols;
use crate::server::{self, OnPause, Source};

/// Runs the gate that the configuration at `path` describes.
pub(super) fn run(path: &Path) -> Result<ExitCode, Failed> {
    let (config, warnings) = super::load(path)?;
    // `server::run` refuses this too, but it is a mistake in the configuration, and has that exit code.
    if let Some(why) = server::missed_marks(&config.store, path) {
        return Err(Failed::wrong(why));
    }
    let on_pause = OnPause::of(&config);
    // Before the log starts its thread.
    if on_pause == OnPause::Die {
        process_one::leave()
            .map_err(|error| Failed::now(format!("the gate's process can't be started: {error}")))?;
    }
    let file = config.log.file.clone();
    let options = Options {
        style: match config.log.format {
            LogFormat::Text => Style::Text,
            LogFormat::Json => Style::Json,
        },
        level: config.log.level,
        file: file.clone(),
    };
    let log = log::start(options).map_err(|error| {
        Failed::wrong(format!(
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
            // A person or a service manager that starts the gate looks at standard error first, which may be
            // closed.
            let _closed = writeln!(std::io::stderr(), "{failure}");
        }
    }
    log.finish();
    Ok(ended.map_or(ExitCode::from(super::FAILED), |()| ExitCode::SUCCESS))
}

/// A gate that starts with the wrong folder accepts old tokens. So the person who starts it hears of an empty
/// store also if the log has no warnings, or goes to a file.
fn warn_of_the_folder(config: &Config, warnings: &[Problem]) {
    let Store::File { path } = &config.store else {
        return;
    };
    let of_folder = warnings
        .iter()
        .filter(|warning| super::is_about_the_folder(warning));
    let mut lines: Vec<String> = of_folder.map(Problem::to_string).collect();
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
