//! The pages of the documentation and their code blocks.

use std::fs;
use std::path::{Path, PathBuf};

/// A block between two lines of backticks.
pub struct Block {
    pub language: String,
    pub text: String,
}

/// The path of a file of the repository.
pub fn at(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

pub fn page(path: &str) -> String {
    fs::read_to_string(at(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The manual, the changelog and the pages for contributors, with their texts.
pub fn all() -> Vec<(String, String)> {
    let mut paths =
        Vec::from(["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"].map(String::from));
    for folder in [
        "docs/",
        "contributing/",
        "benches/peers/",
        "clients/java/",
        "clients/python/",
        "examples/",
        "examples/django/",
        "examples/go/",
        "examples/recipes/",
        "examples/spring/",
    ] {
        for entry in fs::read_dir(at(folder)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name.ends_with(".md") {
                paths.push(format!("{folder}{name}"));
            }
        }
    }
    paths.sort();
    paths
        .into_iter()
        .map(|path| (path.clone(), page(&path)))
        .collect()
}

/// All code blocks of a page, or of a part of a page.
pub fn blocks(text: &str) -> Vec<Block> {
    let fenced = text.split("\n```").skip(1).step_by(2);
    let parts = fenced.map(|block| block.split_once('\n').unwrap());
    parts
        .map(|(language, text)| Block {
            language: language.to_owned(),
            text: text.to_owned(),
        })
        .collect()
}

/// The part of a page below this heading, up to the next heading of the same or a higher level.
#[track_caller]
pub fn section<'a>(text: &'a str, heading: &str) -> &'a str {
    let start = text.find(&format!("\n{heading}\n"));
    let start = start.unwrap_or_else(|| panic!("there is no {heading:?}")) + heading.len() + 2;
    let level = heading.split(' ').next().unwrap();
    let rest = &text[start..];
    let ends = (1..=level.len()).filter_map(|level| rest.find(&format!("\n{} ", "#".repeat(level))));
    &rest[..ends.min().unwrap_or(rest.len())]
}
