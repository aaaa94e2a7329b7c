//! Configurations: any text is accepted or refused, with the same result each time. Each problem and each
//! warning points to a place inside the text. The effective configuration of an accepted text can be shown.

use fencegate::internals::config::ConfigProblem;
use fencegate::internals::protocols;
use fencegate::internals::server::admin::EffectiveConfig;

/// Larger texts take long and find nothing new.
const BYTES_MAX: usize = 16 * 1024;

/// The input is the text of a configuration file.
pub fn check(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    // An https:// backend without a CA file reads the system's certificates. This takes long, and the result
    // doesn't depend on the text alone.
    if text.len() > BYTES_MAX || text.to_ascii_lowercase().contains("https:") {
        return;
    }
    let read = || protocols::parse("gate.yaml", text, &environment);
    match read() {
        Ok((config, warnings)) => {
            check_places(&warnings, text);
            let shown = EffectiveConfig::of(&config).json.to_string();
            assert!(shown.starts_with("{\"") && shown.contains("\"listeners\""));
            assert!(!config.listeners.is_empty());
        }
        Err(problems) => {
            assert!(!problems.0.is_empty(), "refused without a problem");
            check_places(&problems.0, text);
            assert_eq!(read().expect_err("the same text was refused before"), problems);
        }
    }
}

fn environment(name: &str) -> Option<String> {
    match name {
        "SET" => Some("store".into()),
        "EMPTY" => Some(String::new()),
        "ODD" => Some("a: [b]\n${SET}".into()),
        _ => None,
    }
}

/// Each problem points into an existing line: to one of its characters, or directly after the last one.
fn check_places(problems: &[ConfigProblem], text: &str) {
    let lines = lines(text);
    for problem in problems {
        assert!(!problem.message.is_empty());
        let at = problem.at.expect("the text was read");
        let line = at.line.checked_sub(1).and_then(|index| lines.get(index));
        let line = line.unwrap_or_else(|| panic!("{} lines: {problem}", lines.len()));
        let columns = line.chars().count() + 1;
        assert!((1..=columns).contains(&at.column), "{columns} columns: {problem}");
    }
}

/// The lines of the text as YAML counts them: CRLF, LF and CR end a line.
fn lines(text: &str) -> Vec<String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let plain = text.replace("\r\n", "\n").replace('\r', "\n");
    plain.split('\n').map(str::to_owned).collect()
}
