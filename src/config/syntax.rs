//! Turns a syntax error of the YAML parser into plain advice, such as how many spaces a line needs. The cause is nearly
//! always the indentation. These checks are heuristics, and run only after the parser has failed.

use super::problem::FilePosition;

/// One level of indentation that earlier lines have opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct IndentLevel {
    spaces: usize,
    line: usize,
    /// Whether its lines begin with `- `.
    is_list: bool,
}

/// Explains the parser's error message `info` for the position `at`.
pub(super) fn explain(text: &str, at: FilePosition, info: &str) -> String {
    let Some(line) = text.lines().nth(at.line - 1) else {
        return format!("this is not YAML: {info}");
    };
    if line.trim_start_matches(' ').starts_with('\t') {
        return "this line is indented with a tab; YAML takes spaces only".into();
    }
    if line.starts_with("```") {
        return "this line belongs to Markdown, not to YAML; remove it".into();
    }
    // Text that is copied from a web page can have no-break spaces. The parser fails only in the following line.
    let mut near = text
        .lines()
        .zip(1..)
        .take(at.line)
        .skip(at.line.saturating_sub(2));
    if let Some((_, number)) = near.find(|(line, _)| line.contains('\u{a0}')) {
        return format!("line {number} has a no-break space (U+00A0); write a plain space instead");
    }
    if let Some(wrong) = wrong_colon(text, at.line) {
        return wrong;
    }
    if let Some(wrong) = wrong_indentation(text, at.line) {
        return wrong;
    }
    let content = line.trim_start().trim_start_matches("- ");
    let value = content
        .split_once(": ")
        .filter(|_| !content.starts_with(['{', '[']));
    if value.is_some_and(|(_, value)| value.contains(": ") && !value.starts_with(['"', '\'', '{', '['])) {
        return "this value has a colon and a space in it; put it in quotes".into();
    }
    // An address or a pattern, which YAML takes for a list, an alias or a map.
    let begins_oddly = |value: &str| ["[::", "*:", "*."].iter().any(|start| value.starts_with(start));
    let has_capture = |value: &str| value.starts_with('{') && value.contains('}') && !value.contains(": ");
    if value.is_some_and(|(_, value)| has_capture(value)) || line.split(": ").skip(1).any(begins_oddly) {
        return "a text that begins with [, * or { means something else in YAML; put it in quotes".into();
    }
    let before_variable = line.split_once("${").map_or("", |(before, _)| before);
    if before_variable.contains(['[', '{']) && before_variable.matches(['"', '\'']).count() % 2 == 0 {
        return "inside [ ] or { }, a value with ${NAME} needs quotes; put it in quotes".into();
    }
    if info.contains("unknown anchor") {
        return "no anchor above has this name; correct the name, or put a text that begins with * in quotes"
            .into();
    }
    format!("this is not YAML: {info}")
}

/// Finds a top-level key without a space after its colon. The parser may fail only a line later.
fn wrong_colon(text: &str, number: usize) -> Option<String> {
    let is_key =
        |word: &str| !word.is_empty() && word.chars().all(|sign| sign.is_ascii_alphabetic() || sign == '_');
    let mut near = text.lines().zip(1..).take(number).skip(number.saturating_sub(2));
    near.find_map(|(line, at)| {
        let (key, value) = line.split_once(':')?;
        let is_wrong = is_key(key) && !value.chars().next()?.is_whitespace();
        is_wrong.then(|| format!("line {at} has no space after its key's colon; write a space there"))
    })
}

/// Explains what is wrong with the indentation of the line with this number. `None` if it is right.
fn wrong_indentation(text: &str, number: usize) -> Option<String> {
    let mut levels: Vec<IndentLevel> = Vec::new();
    // Whether the previous line has a key without a value. Then this line may be indented further.
    let mut opens = true;
    for (index, line) in text.lines().enumerate().take(number) {
        let content = line.trim_start_matches(' ');
        let spaces = indent(line);
        if content.trim().is_empty() || content.starts_with('#') {
            continue;
        }
        let is_list = content.starts_with("- ") || content == "-";
        if index + 1 == number {
            let is_deeper = levels.last().is_none_or(|level| level.spaces < spaces);
            return (!(opens && is_deeper))
                .then(|| explain_indent_mismatch(&levels, spaces, is_list))
                .flatten();
        }
        opens = content.trim_end().ends_with([':', '-', '|', '>']);
        levels.retain(|level| level.spaces <= spaces);
        let mut open = |spaces, is_list| {
            let line = index + 1;
            if levels.last().is_none_or(|level| level.spaces < spaces) {
                levels.push(IndentLevel {
                    spaces,
                    line,
                    is_list,
                });
            }
        };
        open(spaces, is_list);
        if is_list {
            open(spaces + 1 + indent(&content[1..]), false);
        }
    }
    None
}

/// Explains why a line that is indented by `spaces` fits none of the open `levels`. `None` if it fits.
fn explain_indent_mismatch(levels: &[IndentLevel], spaces: usize, is_list: bool) -> Option<String> {
    if let Some(level) = levels.iter().find(|level| level.spaces == spaces) {
        let inner = levels.iter().find(|inner| inner.spaces > spaces);
        return match (level.is_list && !is_list, inner) {
            (true, Some(inner)) => Some(format!(
                "this line begins where the list of line {} has its dashes; to belong to that item, it needs {} spaces before it, not {spaces}",
                level.line, inner.spaces
            )),
            (_, _) => None,
        };
    }
    let fits: Vec<String> = levels
        .iter()
        .filter(|level| level.is_list == is_list)
        .map(|level| format!("{} as line {}", level.spaces, level.line))
        .collect();
    let (last, others) = fits.split_last()?;
    let fits = match others {
        [] => last.clone(),
        others => format!("{}, or {last}", others.join(", ")),
    };
    Some(format!(
        "this line has {spaces} spaces before it, which doesn't match the indentation of the lines above; give it {fits}"
    ))
}

fn indent(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

#[cfg(test)]
mod tests {
    use super::super::diagnostics::ErrorDiagnostics;
    use super::super::tree;

    /// The first error in a text, with its line.
    fn complaint(text: &str) -> (usize, String) {
        let mut found = ErrorDiagnostics::default();
        tree::read(text, &mut found);
        let first = found.in_order("f", "problems").remove(0);
        (first.at.unwrap().line, first.message)
    }

    #[test]
    fn wrong_indentation_is_told_with_what_would_be_right() {
        for (text, line, words) in [
            ("a:\n  - b: 1\n    c: 2\n   d: 3\n", 4, "3 spaces before it"),
            (
                "a:\n  - b: 1\n    c: 2\n   d: 3\n",
                4,
                "0 as line 1, or 4 as line 2",
            ),
            ("a:\n  - b: 1\n  c: 2\n", 3, "it needs 4 spaces before it, not 2"),
            ("a:\n  b: 1\n   c: 2\n", 3, "give it 0 as line 1, or 2 as line 2"),
            ("a: 1\n  b: 2\n", 2, "give it 0 as line 1"),
            ("a:\n  - b: 1\n # x\n\n   - c: 2\n", 5, "give it 2 as line 2"),
            ("a:\n\tb: 1\n", 2, "indented with a tab"),
            ("a:\u{a0}1\nb: 2\n", 2, "line 1 has a no-break space"),
        ] {
            let (at, message) = complaint(text);
            assert_eq!(at, line, "{message}");
            assert!(message.contains(words), "{text}{message}");
        }
    }

    #[test]
    fn what_is_wrong_otherwise_is_not_blamed_on_the_indentation() {
        assert!(complaint("a:\n  b: c: d\n").1.contains("put it in quotes"));
        for text in [
            "a:\n  <<: *b\n",
            "- {a: 1, b: {c: 2}, <<: *d}\n",
            "a: {b: 1, c: *d}\n",
        ] {
            assert!(complaint(text).1.contains("no anchor above"), "{text}");
        }
        for text in ["a: { b: 1\nc: 2\n", "a: [1\n", "a: \"x\n"] {
            assert!(complaint(text).1.contains("this is not YAML"), "{text}");
        }
    }
}
