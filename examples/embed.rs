//! Runs a gate inside your own program, until SIGTERM or Ctrl-C. SIGHUP reads the configuration again.
//!
//!     cargo run --example embed -- fence.yaml

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use fencegate::observe::log::{self, LogOptions, LogStyle};
use fencegate::protocols;
use fencegate::server::{self, Source};

fn main() -> ExitCode {
    match serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn serve() -> Result<(), Box<dyn Error>> {
    server::outlive_size_limit();
    let path = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: embed FILE")?);
    let (config, warnings) = protocols::load(&path).map_err(|problems| problems.to_string())?;
    let log = log::start(LogOptions {
        style: LogStyle::Text,
        level: config.log.level,
        file: config.log.file.clone(),
    })?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    // Your own function can take the place of `load`, for example to make the rules from your own settings.
    let source = Source {
        path,
        load: protocols::load,
    };
    // This blocks, and starts its own runtimes. In a program with tokio, call it on a thread of its own.
    let ended = server::run(config, source, log.lines());
    log.finish();
    Ok(ended?)
}
