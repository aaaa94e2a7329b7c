//! Only programs that were written against a release use the names in `src/released/`.

use std::path::Path;

use super::paths::{as_written, is_within, mentioned, module_of};
use super::{code_of, read, rust_files, src};

#[test]
fn only_the_tests_of_releases_use_the_old_paths() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let released = code_of(&read(&src().join("released/mod.rs")));
    let mut old: Vec<String> = old_names(&released).into_iter().map(String::from).collect();
    for file in rust_files(&src().join("released/names")) {
        old.extend(renamed_paths(&code_of(&read(&file))));
    }
    for known in ["keeper", "database", "decide::fence::Door", "decide::crew"] {
        assert!(old.iter().any(|path| path == known), "{known} is not in {old:?}");
    }
    let exempt = [
        "src/lib.rs",
        "src/released",
        "tests/released",
        "tests/command_line/released.rs",
    ];
    let mut found = vec![];
    for file in ["src", "tests", "benches"]
        .iter()
        .flat_map(|folder| rust_files(&root.join(folder)))
    {
        let path = file.strip_prefix(root).unwrap();
        if !exempt.iter().any(|exempt| path.starts_with(exempt)) {
            let code = without_re_export(&code_of(&read(&file)));
            found.extend(old_paths(path.to_str().unwrap(), &code, &old));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The code without the line with which a module re-exports its released names. That line gives the module nothing
/// to use, so it counts as no import.
pub fn without_re_export(code: &str) -> String {
    let is_re_export =
        |line: &str| line.starts_with("pub use crate::released::names::") && line.ends_with("::*;\n");
    code.split_inclusive('\n')
        .filter(|line| !is_re_export(line))
        .collect()
}

/// The names that the code of `src/released/mod.rs` adds to the crate's root.
fn old_names(released: &str) -> Vec<&str> {
    let exports = released
        .split(';')
        .filter(|statement| statement.contains("pub use "));
    let paths = exports.flat_map(|export| export.split([',', '}']));
    let names = paths.filter_map(|path| path.trim().rsplit([' ', ':', '{']).next());
    names
        .filter(|name| !name.is_empty())
        .chain(["released"])
        .collect()
}

/// The old paths that a file in `src/released/names/` defines, as `a::Old` for `pub use crate::a::{New as Old};`.
fn renamed_paths(code: &str) -> Vec<String> {
    let mut found = vec![];
    for statement in code.split("pub use crate::").skip(1) {
        let (export, _) = statement.split_once(';').unwrap();
        let (module, items) = export.rsplit_once("::").unwrap();
        let renames = items.split([',', '}']).filter_map(|item| item.split_once(" as "));
        found.extend(renames.map(|(_, old)| format!("{module}::{}", old.trim())));
    }
    found
}

/// `path` is relative to the repository. Outside `src/`, `crate` is another crate.
fn old_paths(path: &str, code: &str, old: &[impl AsRef<str>]) -> Vec<String> {
    let of_the_library = |path: &String| Some(path.strip_prefix("fencegate::")?.to_owned());
    let used = match path.strip_prefix("src/") {
        Some(file) => mentioned(&module_of(file), code),
        None => as_written(code).iter().filter_map(of_the_library).collect(),
    };
    used.iter()
        .filter(|used| old.iter().any(|name| is_within(used, name.as_ref())))
        .map(|used| format!("{path} uses the old path {used}"))
        .collect()
}

#[test]
fn the_check_catches_an_old_path() {
    let old = old_names("mod a;\npub use crate::b::{self as c, http};\npub use crate::d::e;");
    assert_eq!(old, ["c", "http", "e", "released"]);
    for (path, code, count) in [
        ("src/a.rs", "use crate::{b::http, http::Gate}; super::e::f()", 2),
        ("benches/a.rs", "use fencegate::{b, c};", 1),
        ("tests/a.rs", "use crate::http; use http::Uri;", 0),
    ] {
        assert_eq!(old_paths(path, code, &old).len(), count, "{path}: {code}");
    }
}

#[test]
fn the_check_catches_the_old_name_of_a_renamed_item() {
    let old =
        renamed_paths("pub use crate::a::B as C;\nmod d { pub use crate::a::d::{\n E as F, G as H,\n}; }");
    assert_eq!(old, ["a::C", "a::d::F", "a::d::H"]);
    assert_eq!(
        old_paths("src/a/i.rs", "use super::{B, C, d::{E, H}};", &old).len(),
        2
    );
}

#[test]
fn only_the_re_export_of_released_names_counts_as_no_import() {
    let import = "use crate::released::names::a::B;\n";
    assert_eq!(
        without_re_export(&format!("pub use crate::released::names::a::*;\n{import}")),
        import
    );
}
