//! Checks the documentation: its configurations are valid, its links work, and it describes every refusal.

use std::fs;

use fencegate::base::Reason;
use fencegate::config;
use fencegate::gate::Config;
use fencegate::http::Answer;
use fencegate::protocols;
use regex::Regex;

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
fn the_configurations_in_the_documents_are_right() {
    let mut seen = 0;
    for (path, text) in pages::all() {
        for block in pages::blocks(&text) {
            if block.language == "yaml" && block.text.starts_with("version: 1") {
                valid_config(&path, &block.text);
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
    let answers = pages::page("docs/answers.md");
    let mut reason = Some(Reason::StaleToken);
    while let Some(this) = reason {
        let (word, status) = (this.as_str(), Answer::new(this, "").status());
        let row = answers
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
        Reason::UnknownToken => Reason::UnmatchedWrite,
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

fn valid_config(file: &str, text: &str) -> Config {
    let (config, warnings) =
        protocols::parse(file, text, &|_| None).unwrap_or_else(|problems| panic!("{problems}"));
    assert!(warnings.is_empty(), "{warnings:?}");
    config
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
