//! A gate inside another program, as in `examples/embed.rs`. That program is the test program itself.

use fencegate::internals::observe::log::{self, LogOptions, LogStyle};
use fencegate::internals::protocols;
use fencegate::internals::server::{self, Source};

use super::Setup;

impl Setup {
    /// Such a gate has no kill timer. So a test can pause it past its lease, and see what it does when it wakes up.
    pub fn embedded(self) -> Setup {
        let script = "export EMBEDDED_CONFIG=\"$3\"; \
                      exec \"$0\" --ignored --nocapture --exact harness::gate::embedded::serve";
        Setup {
            program: std::env::current_exe().unwrap(),
            wrapper: vec!["sh", "-c", script],
            ..self
        }
    }
}

#[test]
#[ignore = "the child process of the tests with an embedded gate"]
fn serve() {
    let Some(path) = std::env::var_os("EMBEDDED_CONFIG") else {
        return;
    };
    let source = Source {
        path: path.into(),
        load: protocols::load,
    };
    let (config, _warnings) = protocols::load(&source.path).unwrap();
    let options = LogOptions {
        style: LogStyle::Text,
        level: config.log.level,
        file: None,
    };
    let log = log::start(options).unwrap();
    let ended = server::run(config, source, log.lines());
    log.finish();
    ended.map_err(|error| error.to_string()).unwrap();
}
