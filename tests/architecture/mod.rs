//! Checks the structure of the code by its text: modules import only from lower layers of the picture in
//! `src/lib.rs`, and pure modules stay pure. The last tests give each check a mistake that
//! it must find.

mod client_side;
mod cycles;
mod paths;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use self::paths::{children, is_within, mentioned, module_of};

/// Modules without side effects: they get the time as an argument, and return what the caller has to do.
const PURE: [&str; 8] = [
    "decide/membership/",
    "decide/fence/",
    "decide/owner/",
    "decide/resource/",
    "decide/rules/",
    "hold/verdict/",
    "protocols/redis/session/machine/",
    "wire/",
];

#[test]
fn modules_import_only_from_lower_floors() {
    let layers = Layers::of_the_picture(&read(&src().join("lib.rs")));
    let found: Vec<String> = sources()
        .iter()
        .flat_map(|source| upward_imports(&source.path, &source.code, &layers))
        .collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The image and the fuzzer are built without that feature, but only in the long suites.
#[test]
fn code_outside_the_demo_names_it_only_under_its_feature() {
    for source in sources()
        .iter()
        .filter(|source| !source.path.starts_with("cli/demo/"))
    {
        let text = read(&src().join(&source.path));
        let lines: Vec<&str> = ["", ""].into_iter().chain(text.lines().map(str::trim)).collect();
        for three in lines.windows(3) {
            let names_demo = three[2].contains("demo::") && !three[2].starts_with("//");
            let is_optional = three[..2].contains(&r#"#[cfg(feature = "demo")]"#);
            assert!(!names_demo || is_optional, "{}: {}", source.path, three[2]);
        }
    }
}

#[test]
fn no_two_files_import_from_each_other() {
    let sources = sources();
    let modules = sources.iter().filter(|source| !is_test_file(&source.path));
    let modules: Vec<_> = modules
        .map(|source| cycles::Module::new(&source.path, &source.code))
        .collect();
    let found = cycles::import_cycles(&modules);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_picture_shows_every_module_and_no_other() {
    let lib = read(&src().join("lib.rs"));
    let layers = Layers::of_the_picture(&lib);
    let mut declared = children(&lib);
    declared.push("main");
    declared.sort_unstable();
    let (nested, top): (Vec<&String>, Vec<&String>) = layers.0.keys().partition(|name| name.contains("::"));
    assert_eq!(top, declared);
    for name in nested {
        assert!(
            src().join(name.replace("::", "/")).is_dir(),
            "{name} is no folder"
        );
    }
    // Without a line, a folder in one of these would share a layer with the files beside it.
    for group in ["decide", "marks", "protocols"] {
        for child in children(&read(&src().join(group).join("mod.rs"))) {
            let is_shown = layers.0.contains_key(&format!("{group}::{child}"));
            assert!(
                is_shown || !src().join(group).join(child).is_dir(),
                "the picture lacks {group}/{child}/"
            );
        }
    }
}

#[test]
fn pure_modules_neither_wait_nor_log_nor_count_nor_serialize() {
    for folder in PURE {
        assert!(src().join(folder).is_dir(), "{folder} has moved");
    }
    let found: Vec<String> = sources()
        .iter()
        .filter(|source| PURE.iter().any(|folder| source.path.starts_with(folder)))
        .flat_map(|source| impurities(&source.path, &source.code))
        .collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn nothing_is_left_unfinished() {
    let found: Vec<String> = sources()
        .iter()
        .flat_map(|source| unfinished(&source.path, &source.code))
        .collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn every_file_says_what_it_holds() {
    for folder in ["src", "tests", "benches"] {
        for path in rust_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)) {
            assert!(
                read(&path).starts_with("//! "),
                "{} doesn't begin with a //! comment",
                path.display()
            );
        }
    }
}

/// The layer of each module in the picture.
struct Layers(BTreeMap<String, u8>);

impl Layers {
    /// Reads lines like `//! 5 config/ observe/   what they do`. A line without a number is in the layer of the
    /// line above.
    fn of_the_picture(lib: &str) -> Layers {
        let mut layers = BTreeMap::new();
        let mut layer = None;
        let picture = lib.lines().skip_while(|line| *line != "//! ```text").skip(1);
        for line in picture.take_while(|line| *line != "//! ```") {
            let line = line.trim_start_matches("//!").trim_start();
            let names = line.split_once("  ").map_or(line, |(names, _)| names);
            for word in names.split([' ', '·']).filter(|word| !word.is_empty()) {
                if let Ok(number) = word.parse() {
                    layer = Some(number);
                } else {
                    layers.insert(module_of(word), layer.expect("the first line has a number"));
                }
            }
        }
        assert!(!layers.is_empty(), "src/lib.rs has no picture of the layers");
        Layers(layers)
    }

    /// The innermost module of the picture that holds `path`, and its layer.
    fn of(&self, path: &str) -> Option<(&String, &u8)> {
        self.0.iter().rfind(|(module, _)| is_within(path, module))
    }
}

/// `path` is relative to `src/`, `code` is without comments and strings.
fn upward_imports(path: &str, code: &str, layers: &Layers) -> Vec<String> {
    let name = module_of(path);
    // `lib.rs` declares the modules. It has no layer.
    let Some((here, own)) = layers.of(&name) else {
        return vec![];
    };
    mentioned(&name, code)
        .iter()
        .filter_map(|mentioned| layers.of(mentioned))
        .filter(|(module, layer)| *module != here && *layer >= own)
        .map(|(module, layer)| format!("{path} (layer {own}) imports from {module} (layer {layer})"))
        .collect()
}

fn impurities(path: &str, code: &str) -> Vec<String> {
    // The name of a method may begin with `await`.
    let goes_on = |rest: &str| rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
    let has = |word: &str| {
        let mut rests = code.match_indices(word).map(|(at, _)| &code[at + word.len()..]);
        rests.any(|rest| word != ".await" || !goes_on(rest))
    };
    [
        ".await",
        "async ",
        "tokio::",
        "tracing::",
        "serde::",
        "prometheus_client::",
    ]
    .into_iter()
    .filter(|word| has(word))
    .map(|word| format!("{path} belongs to a pure module, but contains `{word}`"))
    .collect()
}

fn unfinished(path: &str, code: &str) -> Vec<String> {
    ["todo!", "unimplemented!", "dbg!"]
        .into_iter()
        .filter(|word| code.contains(word))
        .map(|word| format!("{path} contains `{word}`"))
        .collect()
}

fn is_test_file(path: &str) -> bool {
    path.ends_with("/tests.rs") || path.contains("/tests/")
}

/// The text without its comments, strings and character literals.
fn code_of(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let length = token_length(rest).max(c.len_utf8());
        if length > c.len_utf8() || c == '"' {
            code.push(' ');
        } else {
            code.push(c);
        }
        rest = &rest[length..];
    }
    code
}

/// The length of the comment, string or character literal at the start of `rest`. 0 if there is none.
fn token_length(rest: &str) -> usize {
    if rest.starts_with("//") {
        return rest.find('\n').unwrap_or(rest.len());
    }
    if rest.starts_with("/*") {
        return rest.find("*/").map_or(rest.len(), |end| end + 2);
    }
    if rest.starts_with("r\"") || rest.starts_with("r#") {
        let hashes = rest[1..].chars().take_while(|c| *c == '#').count();
        let close = format!("\"{}", "#".repeat(hashes));
        let open = 2 + hashes;
        // `r#name` is an identifier.
        return match rest.as_bytes().get(open - 1) {
            Some(b'"') => rest[open..]
                .find(&close)
                .map_or(rest.len(), |end| open + end + close.len()),
            _ => 0,
        };
    }
    if rest.starts_with('"') {
        return quoted_length(rest, '"').unwrap_or(rest.len());
    }
    if rest.starts_with('\'') {
        // A lifetime has no closing quote after one character.
        return quoted_length(rest, '\'')
            .filter(|_| is_character(rest))
            .unwrap_or(0);
    }
    0
}

fn is_character(rest: &str) -> bool {
    rest.starts_with("'\\") || rest.chars().nth(2) == Some('\'')
}

fn quoted_length(rest: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        if !escaped && c == quote {
            return Some(at + 1);
        }
        escaped = !escaped && c == '\\';
    }
    None
}

#[derive(Clone)]
struct Source {
    /// Relative to `src/`.
    path: String,
    code: String,
}

fn sources() -> Vec<Source> {
    static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(read_sources);
    SOURCES.clone()
}

fn read_sources() -> Vec<Source> {
    let root = src();
    let sources: Vec<Source> = rust_files(&root)
        .into_iter()
        .map(|path| {
            let text = read(&path);
            let path = path.strip_prefix(&root).expect("it was found there");
            Source {
                path: path.display().to_string(),
                code: code_of(&text),
            }
        })
        .collect();
    assert!(
        sources.len() > 20,
        "found only {} source files in src/",
        sources.len()
    );
    sources
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = vec![];
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn src() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

mod a_check_catches {
    use super::*;

    const PICTURE: &str = "//! ```text\n//! 8 main.rs · cli/     verbs\n//! 6 http/ admin/       gates\n\
        //! 1 fence/             pure\n//!   rules/             pure: also\n//! 0 base/              words\n//! ```\n";

    fn caught(path: &str, text: &str) -> Vec<String> {
        upward_imports(path, &code_of(text), &Layers::of_the_picture(PICTURE))
    }

    #[test]
    fn the_floors_of_the_picture() {
        let layers = Layers::of_the_picture(PICTURE).0;
        let expected = [
            ("admin", 6),
            ("base", 0),
            ("cli", 8),
            ("fence", 1),
            ("http", 6),
            ("main", 8),
            ("rules", 1),
        ];
        let layers: Vec<(&str, u8)> = layers.iter().map(|(name, layer)| (&**name, *layer)).collect();
        assert_eq!(layers, expected);
    }

    #[test]
    fn an_upward_import() {
        let expected = ["fence/core.rs (layer 1) imports from http (layer 6)"];
        assert_eq!(caught("fence/core.rs", "use crate::http::Gate;"), expected);
        assert_eq!(
            caught("fence/core.rs", "fn a() { crate::http::serve() }"),
            expected
        );
        assert_eq!(
            caught(
                "fence/core.rs",
                "use crate::{\n    base::{Token, Reason},\n    http::Gate,\n};"
            ),
            expected
        );
        assert_eq!(caught("fence/core.rs", "use super::super::http;"), expected);
    }

    #[test]
    fn an_import_from_the_same_floor() {
        assert_eq!(caught("http/mod.rs", "use crate::admin;").len(), 1);
        assert_eq!(caught("http/mod.rs", "use super::admin;").len(), 1);
        assert_eq!(caught("rules/mod.rs", "use crate::{base, fence::Core};").len(), 1);
    }

    #[test]
    fn no_import_that_is_allowed() {
        assert_eq!(
            caught(
                "http/client.rs",
                "use crate::{base::Token, fence, rules::{http, Rule}};"
            )
            .len(),
            0
        );
        assert_eq!(
            caught("http/client.rs", "use super::admin;\nuse crate::http::Gate;").len(),
            0
        );
        assert_eq!(caught("main.rs", "fencegate::http::serve()").len(), 0);
        assert_eq!(caught("lib.rs", "use crate::cli;").len(), 0);
    }

    #[test]
    fn a_circle_between_files_also_behind_a_name_of_the_module_above() {
        let module = |path, code| super::cycles::Module::new(path, code);
        let above = module("a/mod.rs", "mod b; mod c; pub use self::c::{D, E};");
        let b = module("a/b.rs", "use super::{D, x::Y}; use crate::z;");
        let c = module("a/c.rs", "use super::b::F;");
        assert_eq!(super::cycles::import_cycles(&[above, b, c]), ["a::b <-> a::c"]);
        let above = module("a/mod.rs", "mod b; mod c; use b::F; pub struct D;");
        let b = module("a/b.rs", "use super::D;");
        let c = module("a/c.rs", "use super::b::F;");
        assert_eq!(super::cycles::import_cycles(&[above, b, c]).len(), 0);
    }

    #[test]
    fn a_circle_through_a_folder() {
        let with = |code| {
            let files = [
                ("a/mod.rs", "pub(crate) use self::b::B;"),
                ("a/b.rs", "use super::c::D;"),
                ("a/c/mod.rs", "mod d;\npub(crate) use d::D;"),
                ("a/c/d.rs", ""),
                ("a/c/e.rs", code),
            ];
            cycles::import_cycles(&files.map(|(path, code)| cycles::Module::new(path, code)))
        };
        assert_eq!(with("use crate::a::B;"), ["a::b <-> a::c"]);
        assert_eq!(with("fn e() { super::super::b::B::new() }"), ["a::b <-> a::c"]);
        assert_eq!(with("use crate::a::A;").len(), 0);
    }

    #[test]
    fn an_upward_import_between_nested_folders() {
        let layers =
            Layers::of_the_picture("//! ```text\n//! 2 a/up/ a/too/\n//! 1 a/\n//! 0 a/down/\n//! ```");
        for (path, code, count) in [
            ("a/down/b.rs", "use crate::a::A;", 1),
            ("a/up/mod.rs", "use super::{A, down, too::T};", 1),
            ("a/mod.rs", "mod up;\nfn a() { up::b() }", 1),
            ("a/mod.rs", "mod up;\nuse self::{down::D, upper};", 0),
            ("a/down/mod.rs", "\nmod tests { use super::D; }", 0),
        ] {
            assert_eq!(upward_imports(path, code, &layers).len(), count, "{path}: {code}");
        }
    }

    #[test]
    fn nothing_in_comments_and_strings() {
        let quiet = "// crate::http\n/* crate::http */ let a = \"crate::http \\\" crate::http\"; let b = r#\"\"crate::http\"#; '\"' \
            'x: loop {}";
        assert_eq!(caught("fence/core.rs", quiet).len(), 0);
        assert_eq!(caught("fence/core.rs", &format!("{quiet} crate::http")).len(), 1);
    }

    #[test]
    fn what_is_unfinished_or_impure() {
        assert_eq!(unfinished("a.rs", &code_of("fn a() { todo!() }")).len(), 1);
        assert_eq!(
            unfinished("a.rs", &code_of("fn a() { dbg!(unimplemented!()) }")).len(),
            2
        );
        assert_eq!(unfinished("a.rs", &code_of("// todo!()")).len(), 0);
        assert_eq!(
            impurities(
                "fence/a.rs",
                &code_of("async fn a() { tokio::time::sleep(x).await }")
            )
            .len(),
            3
        );
    }
}
