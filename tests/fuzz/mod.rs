//! The short part of fuzzing: runs each check of `fuzz/checks` on its seeds, and on some thousand mutations
//! of them. Each run uses the same mutations, and `FENCEGATE_LONG=1` five times as many. Inputs that once
//! failed are among the seeds. `.ci/fuzz` runs the same checks under libFuzzer.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

mod checks;

use self::checks::Draw;
use crate::harness::gate::is_long_run;

const MUTATIONS: usize = 4000;
const BYTES_MAX: usize = 4096;

#[test]
fn a_request_that_is_let_through_has_one_reading() {
    run("codec_request", checks::codec_request::check, 10 * MUTATIONS);
}

#[test]
fn a_response_that_is_let_through_has_one_reading() {
    run("codec_response", checks::codec_response::check, 4 * MUTATIONS);
}

#[test]
fn signed_chunks_give_the_same_payload_at_every_split() {
    run("aws_chunked", checks::aws_chunked::check, MUTATIONS);
}

#[test]
fn a_signature_holds_only_for_the_request_that_was_signed() {
    run("login", checks::login::check, 4 * MUTATIONS);
}

#[test]
fn the_test_vectors_of_aws_are_taken_unless_a_part_is_unsigned() {
    assert!(checks::login::vectors().count() > 50);
    for (name, head) in checks::login::vectors() {
        let is_taken = checks::login::meaning_if_signed(head.as_bytes()).is_some();
        assert_eq!(is_taken, !name.starts_with("post-sts-header-after"), "{name}");
    }
}

#[test]
fn no_spelling_of_a_path_leads_round_its_fence() {
    run("paths", checks::paths::check, MUTATIONS);
}

#[test]
fn no_request_to_s3_touches_another_table_than_it_claims() {
    run("s3", checks::s3::check, MUTATIONS);
}

#[test]
fn json_has_the_values_that_serde_json_finds() {
    run("json", checks::json::check, MUTATIONS);
}

#[test]
fn xml_has_the_same_values_in_every_spelling() {
    run("xml", checks::xml::check, MUTATIONS);
}

#[test]
fn no_store_finds_a_field_of_a_form_that_the_gate_misses() {
    run("form", checks::form::check, MUTATIONS);
}

#[test]
fn no_store_finds_a_part_of_a_form_that_the_gate_misses() {
    run("multipart", checks::multipart::check, MUTATIONS);
}

#[test]
fn tokens_are_the_numbers_that_they_show() {
    run("tokens", checks::tokens::check, MUTATIONS / 10);
}

#[test]
fn commands_and_replies_end_where_they_end() {
    run("resp", checks::resp::check, MUTATIONS);
}

#[test]
fn any_configuration_is_taken_or_refused_at_a_place_in_it() {
    run("config", checks::config::check, MUTATIONS);
}

#[test]
fn what_stands_in_front_of_a_session_is_read_the_same_at_every_split() {
    run("opening", checks::opening::check, 4 * MUTATIONS);
}

#[test]
fn a_postgresql_session_has_one_reading_and_is_never_idle_too_early() {
    run("postgres", checks::postgres::check, MUTATIONS);
}

#[test]
fn a_mysql_session_has_one_reading_and_is_never_idle_too_early() {
    run("mysql", checks::mysql::check, MUTATIONS);
}

/// Runs the check on the seeds, then on mutations of them.
fn run(target: &str, check: fn(&[u8]), mutations: usize) {
    let seeds = seeds(target);
    let words = words(target);
    for (name, seed) in &seeds {
        report_failure(check, seed, name);
    }
    let mut draw = Draw::of(target.as_bytes());
    for round in 0..mutations * if is_long_run() { 5 } else { 1 } {
        let mut input = seeds[draw.below(seeds.len())].1.clone();
        for _ in 0..=draw.below(6) {
            mutate(&mut input, &seeds, &words, &mut draw);
        }
        input.truncate(BYTES_MAX);
        report_failure(check, &input, &format!("mutation {round}"));
    }
}

/// Runs the check. If it fails, the name and the bytes of the input are printed.
fn report_failure(check: fn(&[u8]), input: &[u8], name: &str) {
    if let Err(failure) = catch_unwind(AssertUnwindSafe(|| check(input))) {
        eprintln!("with {name}: \"{}\"", input.escape_ascii());
        resume_unwind(failure);
    }
}

fn mutate(input: &mut Vec<u8>, seeds: &[(String, Vec<u8>)], words: &[Vec<u8>], draw: &mut Draw) {
    let at = draw.below(input.len() + 1);
    let end = at + draw.below(input.len() - at + 1).min(32);
    match draw.below(7) {
        0 if at < input.len() => input[at] ^= 1 << draw.below(8),
        1 if at < input.len() => input[at] = draw.below(256) as u8,
        2 => drop(input.drain(at..end)),
        3 => {
            let again = input[at..end].to_vec();
            let to = draw.below(input.len() + 1);
            input.splice(to..to, again);
        }
        4 => {
            let other = &seeds[draw.below(seeds.len())].1;
            let from = draw.below(other.len() + 1);
            let to = from + draw.below(other.len() - from + 1).min(64);
            input.splice(at..end, other[from..to].iter().copied());
        }
        5 => input.insert(at, draw.below(256) as u8),
        _ => {
            let word = &words[draw.below(words.len())];
            let end = if draw.one_in(2) { at } else { end };
            input.splice(at..end, word.iter().copied());
        }
    }
}

/// The seeds of a target, ordered by name. For `config`, the example configurations are seeds too.
fn seeds(target: &str) -> Vec<(String, Vec<u8>)> {
    let mut folders = vec![repository_path(&format!("tests/fuzz/seeds/{target}"))];
    if target == "config" {
        folders.push(repository_path("config"));
    }
    let mut files: Vec<PathBuf> = vec![];
    for folder in folders {
        files.extend(fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()));
    }
    files.retain(|path| path.is_file());
    files.sort();
    assert!(files.len() > 10, "found only {} seeds", files.len());
    let read = |path: PathBuf| (path.display().to_string(), fs::read(&path).unwrap());
    files.into_iter().map(read).collect()
}

/// Reads a dictionary of libFuzzer: each line is a `"word"`, in which `\xNN` stands for a byte.
fn words(target: &str) -> Vec<Vec<u8>> {
    let text = fs::read_to_string(repository_path(&format!("tests/fuzz/words/{target}.dict"))).unwrap();
    let word = |line: &str| {
        let mut parts = line.trim_matches('"').split("\\x");
        let mut word = parts.next().unwrap().as_bytes().to_vec();
        for part in parts {
            word.push(u8::from_str_radix(&part[..2], 16).unwrap());
            word.extend_from_slice(&part.as_bytes()[2..]);
        }
        word
    };
    text.lines().map(word).collect()
}

fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}
