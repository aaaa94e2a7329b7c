//! Replaces environment variables inside the configuration's values: `${NAME}`, `${NAME:-default}`, and `$$` for a
//! dollar sign.
//!
//! This runs on the parsed YAML tree, and never on the text. So the value of a variable can't become a key or begin
//! a map. The problems reported here never show the value of a variable.

use std::cell::RefCell;
use std::sync::Arc;

use super::diagnostics::ErrorDiagnostics;
use super::tree::{TEXT_MIB_MAX, YamlNode, YamlValue};

/// A function that returns the value of an environment variable.
type EnvLookupFn<'e> = &'e dyn Fn(&str) -> Option<String>;

/// Replaces the variables in a whole configuration. It skips top-level keys that begin with `x-`, because these only
/// hold YAML anchors. A value with an invalid or unset variable becomes [`YamlValue::Bad`].
pub(super) fn expand(root: &mut YamlNode, environment: EnvLookupFn<'_>, found: &mut ErrorDiagnostics) {
    let mut expansion = VariableExpander::new(environment, found);
    let YamlValue::Map(entries) = &mut root.value else {
        return expansion.node(root);
    };
    for entry in Arc::make_mut(entries)
        .iter_mut()
        .filter(|entry| !entry.key.starts_with("x-"))
    {
        expansion.node(&mut entry.node);
    }
}

/// Replaces the variables in the value of one key.
pub(super) fn expand_value(node: &mut YamlNode, environment: EnvLookupFn<'_>, found: &mut ErrorDiagnostics) {
    VariableExpander::new(environment, found).node(node);
}

/// The names of the variables in one nested value. `keys` is the path to it, such as `["store", "path"]`.
pub(super) fn variables_at(node: &YamlNode, keys: &[&str]) -> Vec<String> {
    match (&node.value, keys) {
        (YamlValue::Map(entries), [key, rest @ ..]) => {
            let entry = entries.iter().find(|entry| *entry.key == **key);
            entry.map_or_else(Vec::new, |entry| variables_at(&entry.node, rest))
        }
        (YamlValue::Text(text), []) => {
            let names = RefCell::new(Vec::new());
            let collect = |name: &str| {
                names.borrow_mut().push(name.to_owned());
                Some(String::new())
            };
            drop(expanded(text, &collect, usize::MAX));
            names.into_inner()
        }
        _ => Vec::new(),
    }
}

struct VariableExpander<'e> {
    environment: EnvLookupFn<'e>,
    found: &'e mut ErrorDiagnostics,
    /// The number of bytes that the remaining values may have together.
    bytes_left: usize,
}

impl<'e> VariableExpander<'e> {
    fn new(environment: EnvLookupFn<'e>, found: &'e mut ErrorDiagnostics) -> VariableExpander<'e> {
        VariableExpander {
            environment,
            found,
            bytes_left: TEXT_MIB_MAX << 20,
        }
    }

    fn node(&mut self, node: &mut YamlNode) {
        if self.found.is_truncated() {
            node.value = YamlValue::Bad;
        }
        match &mut node.value {
            YamlValue::Text(text) => match self.text(text) {
                Ok(expanded) => *text = expanded,
                Err(message) => {
                    self.found.add(node.at, message);
                    node.value = YamlValue::Bad;
                }
            },
            YamlValue::List(items) => Arc::make_mut(items).iter_mut().for_each(|item| self.node(item)),
            YamlValue::Map(entries) => Arc::make_mut(entries)
                .iter_mut()
                .for_each(|entry| self.node(&mut entry.node)),
            YamlValue::Nothing | YamlValue::Bad => {}
        }
    }

    fn text(&mut self, text: &Arc<str>) -> Result<Arc<str>, String> {
        let text = match text.contains('$') {
            true => expanded(text, self.environment, self.bytes_left)?.into(),
            false => Arc::clone(text),
        };
        let Some(bytes_left) = self.bytes_left.checked_sub(text.len()) else {
            self.found.mark_truncated();
            return Err(format!(
                "with its variables, the configuration has more than {TEXT_MIB_MAX} MiB of text; use long variables less often"
            ));
        };
        self.bytes_left = bytes_left;
        Ok(text)
    }
}

/// The text with its variables replaced. It stops early if the result gets longer than `bytes_max`.
fn expanded(text: &str, environment: EnvLookupFn<'_>, bytes_max: usize) -> Result<String, String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    let mut has_pairs = true;
    while let Some(at) = rest.find('$').filter(|_| out.len() <= bytes_max) {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(tail) = rest.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if let Some(inside) = rest.strip_prefix('{') {
            // A failed search for the matching brace reads the whole text. So after one failure, the first `}` is used.
            let paired = has_pairs.then(|| closing_brace(inside)).flatten();
            has_pairs = paired.is_some();
            let end = paired
                .or_else(|| inside.find('}'))
                .ok_or("${ is not closed; write ${NAME}, or $$ for a dollar sign")?;
            out.push_str(&variable(&inside[..end], text.contains("://"), environment)?);
            rest = &inside[end + 1..];
        } else {
            out.push('$');
        }
    }
    out.push_str(rest);
    Ok(out)
}

/// The `}` that ends a variable. A default can have pairs of braces, as in `${P:-/t/{id}}`.
fn closing_brace(inside: &str) -> Option<usize> {
    let mut depth = 1;
    inside.bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    })
}

/// The value of one variable. `inside` is the text between `${` and `}`.
fn variable(inside: &str, is_in_url: bool, environment: EnvLookupFn<'_>) -> Result<String, String> {
    let (name, default) = match inside.split_once(":-") {
        Some((name, default)) => (name, Some(default)),
        None => (inside, None),
    };
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if !is_valid {
        // Inside a URL, the text may be a piece of a password.
        let inside = if is_in_url { "…" } else { inside };
        return Err(format!(
            "${{{inside}}} is not a variable; write ${{NAME}} or ${{NAME:-default}}, or $$ for a dollar sign"
        ));
    }
    if default.is_some_and(|default| default.contains("${")) {
        return Err(format!(
            "the default of {name} has another variable, and defaults can't nest; write ${{{name}:-TEXT}}, and set {name} from \
             the other variable where fencegate is started"
        ));
    }
    match (environment(name), default) {
        (Some(value), None) => Ok(value),
        (Some(value), Some(_)) if !value.is_empty() => Ok(value),
        (_, Some(default)) => Ok(default.to_string()),
        (None, None) => Err(format!(
            "the environment variable {name} is not set; set it, or write ${{{name}:-default}}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::expanded;

    fn with(text: &str) -> Result<String, String> {
        let environment = |name: &str| match name {
            "HOST" => Some("store".into()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        expanded(text, &environment, 100)
    }

    #[test]
    fn variables_defaults_and_dollars_are_put_in() {
        for (text, wanted) in [
            ("http://${HOST}:80", "http://store:80"),
            ("${HOST:-x}", "store"),
            ("${NONE:-x:-y}", "x:-y"),
            ("${NONE:-}", ""),
            ("${NONE:-/{a}/{b}-x}/y", "/{a}/{b}-x/y"),
            ("${HOST:-/{a}}/{b}", "store/{b}"),
            ("${NONE:-{}a", "{a"),
            ("${EMPTY:-x}", "x"),
            ("${EMPTY}", ""),
            ("$${HOST}", "${HOST}"),
            ("a$b$", "a$b$"),
        ] {
            assert_eq!(with(text).as_deref(), Ok(wanted), "{text}");
        }
    }

    #[test]
    fn what_is_not_set_or_not_a_variable_is_a_problem() {
        for bad in [
            "${NONE}",
            "${HOST",
            "${}",
            "${1A}",
            "${A B}",
            "${HOST:-${NONE:-x}}",
        ] {
            assert!(with(bad).is_err(), "{bad}");
        }
    }
}
