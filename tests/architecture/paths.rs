//! Finds the paths that a file mentions, in `use` lines and elsewhere. The code has no comments or strings.

/// The module of a file or a folder below `src/`, for example `decide::rules`.
pub fn module_of(path: &str) -> String {
    let name = path.trim_end_matches(".rs").trim_end_matches("/mod");
    name.trim_end_matches('/').replace('/', "::")
}

/// Whether `path` is this module or lies below it.
pub fn is_within(path: &str, module: &str) -> bool {
    let rest = path.strip_prefix(module);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The paths into our own crate, from its root.
pub fn mentioned(module: &str, code: &str) -> Vec<String> {
    // In the tests at the end of a file, `super` is the file.
    if let Some((code, tests)) = code.split_once("\nmod tests {") {
        return [
            mentioned(module, code),
            mentioned(&format!("{module}::tests"), tests),
        ]
        .concat();
    }
    let children = children(code);
    let paths = as_written(code).into_iter();
    paths
        .filter_map(|path| absolute(&path, module, &children))
        .collect()
}

/// The modules that this code declares with `mod NAME;`.
pub fn children(code: &str) -> Vec<&str> {
    let declarations = code
        .lines()
        .filter_map(|line| line.strip_suffix(';')?.split_once("mod "));
    declarations.map(|(_, name)| name).collect()
}

/// All paths with more than one name.
pub fn as_written(code: &str) -> Vec<String> {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    let (mut found, mut rest) = (Vec::new(), code);
    while let Some(at) = rest.find("::") {
        rest = &rest[rest[..at].trim_end_matches(is_part).len()..];
        let mut end = rest.find(|c| !is_part(c) && c != ':').unwrap_or(rest.len());
        if rest[end..].starts_with('{') {
            end = rest.find(';').unwrap_or(rest.len());
        }
        expand(&rest[..end], "", &mut found);
        rest = &rest[end..];
    }
    found
}

/// Expands `a::{b, c::{d, e}}` to `a::b`, `a::c::d` and `a::c::e`.
fn expand(text: &str, before: &str, found: &mut Vec<String>) {
    let Some((head, group)) = text.split_once('{') else {
        let name = text.trim().split(" as ").next().unwrap_or_default();
        let path = format!("{before}{name}");
        found.push(path.trim_end_matches("::self").to_owned());
        return;
    };
    let before = format!("{before}{}", head.trim());
    let (mut depth, mut item) = (0, String::new());
    for c in group.chars() {
        match c {
            '}' if depth == 0 => break,
            ',' if depth == 0 => expand(&std::mem::take(&mut item), &before, found),
            _ => {
                depth += i32::from(c == '{') - i32::from(c == '}');
                item.push(c);
            }
        }
    }
    if !item.trim().is_empty() {
        expand(&item, &before, found);
    }
}

fn absolute(path: &str, module: &str, children: &[&str]) -> Option<String> {
    let (first, rest) = path.split_once("::")?;
    match first {
        "crate" | "fencegate" => Some(rest.to_owned()),
        "self" => Some(format!("{module}::{rest}")),
        "super" => match module.rsplit_once("::") {
            Some((above, _)) if rest.starts_with("super::") => absolute(rest, above, &[]),
            Some((above, _)) => Some(format!("{above}::{rest}")),
            None => Some(rest.to_owned()),
        },
        _ => children.contains(&first).then(|| format!("{module}::{path}")),
    }
}
