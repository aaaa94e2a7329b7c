//! Checks the documentation: its configurations are valid, its links work, and it describes every refusal.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;

use fencegate::internals::base::Reason;
use fencegate::internals::config;
use fencegate::internals::gate::GateConfig;
use fencegate::internals::protocols;
use fencegate::internals::protocols::http::HttpRefusal;
use regex::Regex;
use serde_json::Value;

use crate::harness::pages;

#[test]
fn every_example_is_a_configuration_without_a_warning() {
    let mut seen = 0;
    for entry in fs::read_dir(pages::at("config")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|kind| kind != "yaml") {
            continue;
        }
        valid_config(&path.display().to_string(), &fs::read_to_string(&path).unwrap());
        seen += 1;
    }
    assert!(seen > 0, "config/ holds no example");
}

#[test]
fn what_is_made_from_the_keys_is_what_is_checked_in() {
    let made = [
        (
            "config/fencegate.yaml",
            config::example(protocols::PROTOCOLS),
            "example",
        ),
        (
            "config/fencegate.schema.json",
            config::json_schema(protocols::PROTOCOLS),
            "json-schema",
        ),
        (
            "docs/configuration.md",
            config::reference(protocols::PROTOCOLS),
            "reference",
        ),
    ];
    for (path, text, word) in made {
        let checked_in = fs::read_to_string(pages::at(path)).unwrap_or_default();
        assert!(
            text == checked_in,
            "{path} is out of date. Run: cargo run -- schema --as {word} > {path}"
        );
    }
}

#[test]
fn the_reference_has_no_row_twice() {
    let reference = config::reference(protocols::PROTOCOLS);
    let mut rows = HashSet::new();
    for row in reference.lines().filter(|line| line.starts_with("| `")) {
        assert!(row.contains(SHARED) || rows.insert(row), "{row}");
    }
}

#[test]
fn the_links_of_the_reference_lead_to_each_key_of_each_protocol() {
    let reference = config::reference(protocols::PROTOCOLS);
    let schema: Value = serde_json::from_str(&config::json_schema(protocols::PROTOCOLS)).unwrap();
    let listeners = schema["properties"]["listeners"]["items"]["anyOf"]
        .as_array()
        .unwrap();
    assert_described(&reference, "at-the-top", &schema);
    for (protocol, keys) in protocols::PROTOCOLS.iter().zip(listeners) {
        assert_described(
            &reference,
            &format!("a-listener-with-protocol-{}", protocol.word),
            keys,
        );
    }
}

/// Asserts that a reader who begins at this heading finds each key of this map, with the schema's description.
fn assert_described(reference: &str, heading: &str, map: &Value) {
    for (key, schema) in map["properties"].as_object().unwrap() {
        let description = schema["description"].as_str().unwrap();
        let is_of_other_database = [("postgres", "MySQL only"), ("mysql", "PostgreSQL only")]
            .iter()
            .any(|(own, other)| heading.ends_with(own) && description.starts_with(other));
        let row = row_of(reference, heading, key);
        assert_eq!(row.is_none(), is_of_other_database, "{heading}: {key}");
        let Some(mut row) = row else { continue };
        if row.contains(SHARED) {
            row = row_of(reference, &links(row)[0][1..], key).unwrap();
        }
        assert!(row.ends_with(&format!("| {description} |")), "{heading}: {row}");
        if let Some(inner) = map_in(schema).filter(|_| key != "listeners") {
            assert_described(reference, &links(row)[0][1..], inner);
        }
    }
}

/// The row of the reference that names this key, in the table below this heading.
fn row_of<'r>(reference: &'r str, heading: &str, key: &str) -> Option<&'r str> {
    let mut lines = reference.lines();
    lines.find(|line| headings(line).any(|name| name == heading));
    let mut table = lines.take_while(|line| !line.starts_with('#'));
    table.find(|row| {
        row.split('|')
            .nth(1)
            .is_some_and(|keys| keys.contains(&format!("`{key}`")))
    })
}

/// The map with known keys that this schema allows: alone, in a list, or as one of several forms.
fn map_in(schema: &Value) -> Option<&Value> {
    if schema.get("properties").is_some() {
        return Some(schema);
    }
    let forms = schema["anyOf"].as_array().into_iter().flatten();
    forms.chain(schema.get("items")).find_map(map_in)
}

/// In a row of the reference that links to the description of its keys.
const SHARED: &str = "| | | See [";

#[test]
fn the_configurations_in_the_documents_are_right() {
    let password = tempfile::NamedTempFile::new().unwrap();
    fs::write(&password, "a-secret-that-is-long-enough").unwrap();
    let mut seen = 0;
    for (path, text) in pages::all() {
        for block in pages::blocks(&text) {
            if block.language == "yaml" && block.text.lines().any(|line| line == "listeners:") {
                let text = block
                    .text
                    .replace("gate.password", password.path().to_str().unwrap());
                valid_config(&path, &text);
                seen += 1;
            }
        }
    }
    assert!(seen > 0, "no page shows a configuration");
}

#[test]
fn every_link_leads_somewhere() {
    let mut broken = Vec::new();
    for (path, text) in pages::all() {
        for link in links(&text) {
            let (file, heading) = link.split_once('#').unwrap_or((&link, ""));
            let target = match file {
                "" => pages::at(&path),
                file => pages::at(&path).parent().unwrap().join(file),
            };
            let text = fs::read_to_string(&target).unwrap_or_default();
            if !target.exists() || !(heading.is_empty() || headings(&text).any(|known| known == heading)) {
                broken.push(format!("{path}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn every_page_that_a_message_or_a_comment_names_exists() {
    let name = Regex::new(r#"(?:"([\w ]+)\\" in )?((?:docs|contributing)/[a-z-]+\.md)"#).unwrap();
    let mut seen = 0;
    for path in files_below(&["src", "config", "packaging", ".ci", "docker-compose.yml"]) {
        let text = fs::read_to_string(&path).unwrap_or_default();
        for found in text
            .lines()
            .filter(|line| line.contains(".md"))
            .flat_map(|line| name.captures_iter(line))
        {
            let heading = found.get(1).map_or("", |heading| heading.as_str());
            let page = fs::read_to_string(pages::at(&found[2])).unwrap_or_default();
            assert!(page.contains(&format!("# {heading}")), "{path:?}: {}", &found[0]);
            seen += 1;
        }
    }
    assert!(seen > 0);
}

/// `tests/protection/guide.py` says what counts as the output of a block.
#[test]
fn a_page_shows_output_only_if_a_scene_compares_it() {
    let scripts = [
        "changes.py",
        "cron_job.py",
        "guides.py",
        "hosted.py",
        "lock_guide.py",
        "operator_guide.py",
    ];
    let scenes = scripts.map(|name| pages::page(&format!("tests/protection/{name}")));
    for (path, text) in pages::all() {
        let opening = format!("guide = Guide(\"{path}\")");
        let is_followed = scenes.iter().any(|scene| scene.contains(&opening));
        assert!(is_followed || !text.contains("\n```\n\n```text\n"), "{path}");
    }
}

#[test]
fn the_manual_names_no_earlier_version() {
    let mut manual = pages::all();
    manual.retain(|(path, _)| {
        path.starts_with("docs/") && !["docs/configuration.md", "docs/upgrading.md"].contains(&path.as_str())
    });
    let version = Regex::new(r"[ (]0\.\d+\.0\b[^.]").unwrap();
    for (path, text) in manual {
        assert_eq!(version.find(&text), None, "{path}");
    }
}

#[test]
fn the_table_of_contents_names_every_page() {
    let summary = pages::page("docs/SUMMARY.md");
    for (path, _) in pages::all() {
        let name = path
            .strip_prefix("docs/")
            .map_or(format!("../{path}"), String::from);
        assert!(
            name == "SUMMARY.md" || summary.contains(&format!("({name})")),
            "{name}"
        );
    }
}

#[test]
fn the_documents_name_every_answer_with_its_status() {
    let responses = pages::page("docs/errors.md");
    let mut reason = Some(Reason::StaleToken);
    while let Some(this) = reason {
        let (word, status) = (this.as_str(), HttpRefusal::new(this, "").status());
        let row = responses
            .lines()
            .find_map(|line| line.strip_prefix(&format!("| `{word}` | ")))
            .map(|row| row.starts_with(&status.to_string()));
        assert!(row == Some(true), "{word} with {status} is missing");
        reason = next(this);
    }
}

/// The reason after this one. The match has no catch-all, so that a new reason must be added here.
fn next(reason: Reason) -> Option<Reason> {
    Some(match reason {
        Reason::StaleToken => Reason::MissingToken,
        Reason::MissingToken => Reason::MalformedToken,
        Reason::MalformedToken => Reason::AmbiguousPath,
        Reason::AmbiguousPath => Reason::MethodOverride,
        Reason::MethodOverride => Reason::BadRequest,
        Reason::BadRequest => Reason::StepTooLarge,
        Reason::StepTooLarge => Reason::UnknownToken,
        Reason::UnknownToken => Reason::WrongLock,
        Reason::WrongLock => Reason::UnmatchedWrite,
        Reason::UnmatchedWrite => Reason::NotAllowed,
        Reason::NotAllowed => Reason::UpgradeRefused,
        Reason::UpgradeRefused => Reason::Draining,
        Reason::Draining => Reason::StoreUnavailable,
        Reason::StoreUnavailable => Reason::NotOwner,
        Reason::NotOwner => Reason::Overloaded,
        Reason::Overloaded => Reason::UpstreamUnreachable,
        Reason::UpstreamUnreachable => Reason::UpstreamFailed,
        Reason::UpstreamFailed => Reason::UpstreamTimeout,
        Reason::UpstreamTimeout => return None,
    })
}

fn valid_config(file: &str, text: &str) -> GateConfig {
    let (config, warnings) =
        protocols::parse(file, text, &|_| None).unwrap_or_else(|problems| panic!("{problems}"));
    assert!(warnings.is_empty(), "{warnings:?}");
    config
}

/// These files of the repository, and all files in these folders.
fn files_below(places: &[&str]) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = places.iter().map(|place| pages::at(place)).collect();
    let mut files = Vec::new();
    while let Some(path) = paths.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_no_folder) => files.push(path),
        }
    }
    files
}

/// The links of a page to files of the repository.
fn links(page: &str) -> Vec<String> {
    let prose: String = page.split("\n```").step_by(2).collect();
    let link = Regex::new(r"\]\(([^)\s]+)\)").unwrap();
    let targets = link.captures_iter(&prose).map(|found| found[1].to_owned());
    targets.filter(|target| !target.contains("://")).collect()
}

/// The names that links give to the headings of a page.
fn headings(page: &str) -> impl Iterator<Item = String> {
    let titles = page.lines().filter(|line| line.starts_with('#'));
    titles.map(|line| {
        let title = line
            .trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-");
        title
            .chars()
            .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
            .collect()
    })
}
