//! Recognizes the syntax of other tools in a pattern, and translates it: globs, routes of web frameworks,
//! regular expressions, SQL. Here such syntax is fixed text, so its rule would match nothing that clients send.
//!
//! This module only gives advice. It never changes what a pattern matches.

use std::sync::OnceLock;

use regex::Regex;

use super::id_type::IdType;
use super::pieces::quoted;

/// The kinds of patterns that the configuration has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Syntax {
    /// The path of an HTTP request.
    Path,
    /// A key of Redis.
    Key,
    /// The value of a field, or a name in a certificate. Its only wildcard is `*`.
    Value,
    /// The name of a database or of a user. Its only wildcard is `*`.
    Name,
}

use Syntax::{Key, Name, Path, Value};

/// A pattern that has the syntax of another tool.
#[derive(Debug)]
pub(crate) struct Foreign {
    /// The first piece of such syntax.
    sign: String,
    /// What this piece is in other tools.
    what: &'static str,
    /// The pattern in our syntax.
    meant: String,
    /// The pattern with these pieces quoted as fixed text.
    literal: String,
    /// Whether the pattern lists choices, of which `meant` has the first.
    has_choices: bool,
    syntax: Syntax,
}

impl Foreign {
    /// `None` if the pattern has no such syntax.
    pub(crate) fn read(text: &str, syntax: Syntax) -> Option<Foreign> {
        let mut read = Foreign {
            sign: String::new(),
            what: "",
            meant: String::new(),
            literal: String::new(),
            has_choices: false,
            syntax,
        };
        let mut at = 0;
        while let Some(next) = text[at..].chars().next() {
            // No sign starts with a letter or a digit.
            let own = next.is_ascii_alphanumeric().then_some(1);
            let own = own.or_else(|| own_syntax(&text[at..], syntax));
            let found = own.is_none().then(|| read.translate(text, at)).flatten();
            at += found.unwrap_or_else(|| read.keep(&text[at..at + own.unwrap_or(next.len_utf8())]));
        }
        (!read.sign.is_empty()).then_some(read)
    }

    /// What to write in place of a pattern that is refused. `is_valid` says which patterns are accepted.
    pub(crate) fn suggestion(&self, is_valid: impl Fn(&str) -> bool) -> Option<String> {
        let more = match self.syntax {
            _ if self.has_choices => ", and one more rule for each other choice",
            Path if self.sign == "*" && self.meant.rsplit('/').next()?.contains("{name}") => {
                " ({*name} in place of {name} also takes the folders below)"
            }
            Key if self.sign == "*" && self.meant.contains("{name}:") => {
                " ({name} takes no colon here, so keys with more parts need more rules)"
            }
            _ => "",
        };
        let is_sound = !self.meant.is_empty() && is_valid(&self.meant);
        is_sound.then(|| format!("write {:?}{more}", self.meant))
    }

    /// The warning for `text`, a pattern that is accepted.
    pub(crate) fn warning(&self, text: &str, is_valid: impl Fn(&str) -> bool) -> String {
        let cure = self.suggestion(&is_valid).unwrap_or_else(|| {
            let own = match self.syntax {
                Path => {
                    "write {name} for text within a segment, and {*rest} in the last segment for the rest"
                }
                Key => "write {name} for a part of the key, and * at the end for the rest",
                Value | Name => "write * for any characters",
            };
            own.into()
        });
        let literal = match matches!(self.syntax, Path | Key) && is_valid(&self.literal) {
            true => format!("; if you mean the fixed text, write {:?}", self.literal),
            false => String::new(),
        };
        let (sign, what) = (&self.sign, self.what);
        format!("{sign:?} in {text:?} is fixed text here, not {what}; {cure}{literal}")
    }

    fn keep(&mut self, text: &str) -> usize {
        self.meant.push_str(text);
        self.literal.push_str(text);
        text.len()
    }

    /// Translates the sign that starts at `at`, if there is one, and returns its length.
    fn translate(&mut self, text: &str, at: usize) -> Option<usize> {
        let (before, rest) = text.split_at(at);
        let signs = SIGNS.iter().zip(&EXPRESSIONS);
        let mut signs = signs.filter(|(sign, _)| {
            sign.syntaxes.contains(&self.syntax) && rest.starts_with(|c| sign.first.contains(c))
        });
        let (sign, found) = signs.find_map(|(sign, expression)| {
            let found = expression.get_or_init(|| sign.compile()).captures(rest)?;
            let place = Place {
                before,
                sign: &rest[..found[0].len()],
                after: &rest[found[0].len()..],
                in_expression: self.what == REGEX,
            };
            (sign.counts)(&place).then_some((sign, found))
        })?;
        let (whole, inner) = (&found[0], found.iter().skip(1).flatten().next());
        if self.sign.is_empty() {
            (self.sign, self.what) = (whole.into(), sign.what);
        }
        self.literal += &format!("{{'{whole}'}}");
        self.add(
            sign.means,
            inner.map(|inner| inner.as_str()),
            &rest[whole.len()..],
        );
        // In a glob, the star of `order:[0-9]*` takes the whole rest of the key.
        if self.syntax == Key && whole == rest && whole.ends_with("]*") {
            self.meant.push('*');
        }
        Some(whole.len())
    }

    fn add(&mut self, means: Means, inner: Option<&str>, after: &str) {
        let text = inner.unwrap_or_default();
        match (means, self.syntax) {
            (Means::Text, Path | Key) if text.contains(['*', '?', '[']) => {
                self.meant += &format!("{{'{text}'}}");
            }
            (Means::Text | Means::Choice, _) => self.meant += text,
            (Means::Part | Means::Rest, Value | Name) if self.meant.ends_with('*') => {}
            (Means::Part | Means::Rest, Value | Name) => self.meant.push('*'),
            (Means::Rest, Key) if matches!(after, "" | "$") => self.meant.push('*'),
            // Two captures in a row are refused, and the first one takes the text of both.
            (Means::Part | Means::Rest, Path | Key) if self.meant.ends_with('}') => {}
            (Means::Part | Means::Rest, Path | Key) => self.add_capture(means, inner, after),
        }
        self.has_choices |= means == Means::Choice;
    }

    fn add_capture(&mut self, means: Means, name: Option<&str>, after: &str) {
        let is_alone = !self.meant.rsplit('/').next().unwrap_or_default().contains('{');
        let (star, usual) = match means == Means::Rest && self.syntax == Path && is_alone {
            true => ("*", "rest"),
            false => ("", "name"),
        };
        let stem = name.filter(|name| *name != "host").unwrap_or(usual);
        let is_free = |name: &String| {
            let closed = format!("{name}}}");
            !self.meant.contains(&closed) && !after.contains(&closed)
        };
        let mut names = std::iter::once(stem.to_owned()).chain((2..10).map(|n| format!("{stem}{n}")));
        let name = names.find(is_free).unwrap_or_default();
        self.meant += &format!("{{{star}{name}}}");
    }
}

/// The warning for a pattern whose only wildcard is `*`, if it has the syntax of another tool.
pub(crate) fn warning_about_glob(text: &str, syntax: Syntax) -> Option<String> {
    Some(Foreign::read(text, syntax)?.warning(text, |_| true))
}

/// The warning for a pattern of keys with a hash tag that looks like a placeholder of Jinja or Go: `{{id}}`,
/// `{{ order }}`. Other names, as in `{{orders}}`, are usual hash tags.
pub(crate) fn warning_about_placeholder(text: &str) -> Option<String> {
    let (before, rest) = text.split_once("{{")?;
    let (inside, after) = rest.split_once("}}")?;
    let name = inside.trim().trim_start_matches('.');
    let is_name = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    let is_variable = name != inside || matches!(name, "id" | "key" | "name") || name.ends_with("_id");
    (is_name && is_variable).then(|| {
        format!(
            "{{{{{inside}}}}} is a hash tag with the fixed text {inside:?} here, not a capture; write {:?}, or {:?} for \
             any hash tag; if you mean the fixed text, write {:?}",
            format!("{before}{{{name}}}{after}"),
            format!("{before}{{{{{{{name}}}}}}}{after}"),
            format!("{before}{{'{{{inside}}}'}}{after}"),
        )
    })
}

/// The length of the capture, the quoted text or the doubled brace at the start of `rest`.
fn own_syntax(rest: &str, syntax: Syntax) -> Option<usize> {
    if matches!(syntax, Value | Name) {
        return None;
    }
    if syntax == Key && (rest == "*" || rest.starts_with("{{") || rest.starts_with("}}")) {
        return Some(rest.len().min(2));
    }
    if let Some((_, after)) = quoted(rest) {
        return Some(rest.len() - after.len());
    }
    let (inside, _) = rest.strip_prefix('{')?.split_once('}')?;
    let typed = inside
        .split_once(':')
        .filter(|(_, word)| IdType::meant_by(word.trim()).is_some());
    let name = typed
        .map(|(name, _)| name)
        .or(inside.strip_prefix('*'))
        .filter(|_| syntax == Path);
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"_-".contains(&b);
    name.unwrap_or(inside)
        .bytes()
        .all(is_plain)
        .then_some(inside.len() + 2)
}

/// A piece of the syntax of another tool.
struct Sign {
    /// The characters that it can start with. They spare most patterns the regular expression.
    first: &'static str,
    /// `ID` stands for a name, `TIMES` for an optional `+`, `*`, `?` or `{3}`. The group has a name or a text.
    expression: &'static str,
    syntaxes: &'static [Syntax],
    what: &'static str,
    means: Means,
    /// Whether it is a sign at this place. Elsewhere real names have it.
    counts: fn(&Place<'_>) -> bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Means {
    /// Any text within a segment.
    Part,
    /// Any text.
    Rest,
    /// The text in the group, or nothing.
    Text,
    /// The text in the group, or other choices.
    Choice,
}

/// A possible sign, and the pattern around it.
struct Place<'t> {
    before: &'t str,
    sign: &'t str,
    after: &'t str,
    /// Whether the pattern has shown to be a regular expression.
    in_expression: bool,
}

impl Place<'_> {
    fn starts_segment(&self) -> bool {
        self.before.ends_with('/')
    }

    fn is_last_segment(&self) -> bool {
        let next = self.after.trim_start_matches([',', ';', '|', ' ']);
        // Or another path of a list follows.
        self.starts_segment() && (self.after.is_empty() || next != self.after && next.starts_with('/'))
    }

    fn follows_word(&self) -> bool {
        self.before
            .ends_with(|c: char| c.is_alphanumeric() || matches!(c, '}' | '*'))
    }

    fn precedes_capture(&self) -> bool {
        let inside = self.after.strip_prefix('{');
        inside.is_some_and(|inside| inside.starts_with(char::is_alphabetic))
    }

    fn ends_word(&self) -> bool {
        !self.after.starts_with(char::is_alphanumeric)
    }

    fn is_percent_encoding(&self) -> bool {
        let digits = self.after.as_bytes().get(..2);
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    }

    fn is_variable(&self) -> bool {
        let is_real = |name: &str| name.eq_ignore_ascii_case(&self.sign[1..]);
        !self.follows_word() && !REAL_DOLLAR_NAMES.split(' ').any(is_real)
    }
}

impl Sign {
    fn compile(&self) -> Regex {
        let expression = self.expression.replace("ID", "[A-Za-z_][A-Za-z0-9_]*");
        let expression = expression.replace("TIMES", r"(?:[+*?]|\{[0-9,]+\})?");
        Regex::new(&format!("^(?:{expression})")).expect("a test compiles every sign")
    }
}

const fn sign(
    (first, expression): (&'static str, &'static str),
    syntaxes: &'static [Syntax],
    what: &'static str,
    means: Means,
    counts: fn(&Place<'_>) -> bool,
) -> Sign {
    Sign {
        first,
        expression,
        syntaxes,
        what,
        means,
        counts,
    }
}

const ALL: &[Syntax] = &[Path, Key, Value, Name];
const NO_VALUE: &[Syntax] = &[Path, Key, Name];

const REGEX: &str = "a part of a regular expression";
const GLOB: &str = "a wildcard";
const CAPTURE: &str = "a capture";
const CHOICE: &str = "a list of choices";

/// Segments that start with `$` in OData, FHIR, Azure's storage and Windows.
const REAL_DOLLAR_NAMES: &str = "metadata batch count value ref links all entity crossjoin each query filter root web logs \
    blobchangefeed validate everything export import expand lookup meta process reindex graphql recycle sys";

static EXPRESSIONS: [OnceLock<Regex>; SIGNS.len()] = [const { OnceLock::new() }; SIGNS.len()];

/// The first sign that fits counts.
#[rustfmt::skip]
const SIGNS: &[Sign] = {
    use Means::{Choice, Part, Rest, Text};
    &[
        sign((" \t", r"[ \t]+"), ALL, "blank space around the pattern", Text, |at| at.before.is_empty() || at.after.is_empty()),
        // nginx, and the ACLs of Redis.
        sign(("^~=", r"(?:\^~|~\*?|=) +\^?|~?\^"), ALL, REGEX, Text, |at| at.before.is_empty()),
        sign(("/", r"/\^"), &[Name], REGEX, Text, |at| at.before.is_empty()),
        sign(("^", r"\^"), &[Path], REGEX, Text, |at| at.starts_segment()),
        sign(("~", "~"), &[Key], "the start of a key pattern in an ACL", Text, |at| at.before.is_empty()),
        // Several patterns in one text.
        sign((",;| ", r"[,;| ]{1,3}/.*"), &[Path], CHOICE, Choice, |_| true),
        sign(("*", r"(\*)[,;| ].+"), &[Key], CHOICE, Choice, |_| true),
        sign((",", r", .+"), &[Key], CHOICE, Choice, |_| true),
        // Ruby and Elixir.
        sign(("#%", "[#%]"), &[Path, Key], "the start of a capture", Text, |at| at.precedes_capture() && !at.follows_word()),
        // Go, ASP.NET, API gateways, Starlette, Spring.
        sign(("{", r"\{\*\*?(ID)\}|\{(ID)(?:\.\.\.|[+*]|=\*\*|: ?(?:path|\.?\*|\.\+))\}"), &[Path, Key], CAPTURE, Rest, |_| true),
        sign(("{", r"\{(ID)(?:\?|=\*|:(?:[^{}]|\{[0-9,]+\})+)\}"), &[Path], CAPTURE, Part, |_| true),
        sign(("{", r"\{(ID): ?[\[\\](?:[^{}]|\{[0-9,]+\})+\}"), &[Key], CAPTURE, Part, |_| true),
        sign(("{", r"\{\{ ?(ID) ?\}\}"), &[Path, Value, Name], CAPTURE, Part, |_| true),
        sign(("{", r"\{\*?ID\}"), &[Value, Name], CAPTURE, Part, |_| true),
        sign(("{", r#"\{([^{},"]*),[^{}"]*\}"#), ALL, CHOICE, Choice, |_| true),
        sign(("{", r"\{\$\}"), &[Path], REGEX, Text, |_| true),
        // Regular expressions.
        sign(("(", r"\((?:\?P?<(ID)>)?\.[*+]\)"), ALL, REGEX, Rest, |_| true),
        sign(("(", r"\((?:\?P?<(ID)>)?(?:\[|\\[dwS])[^()]*\)TIMES"), ALL, REGEX, Part, |_| true),
        sign(("(", r"\((?:\?:)?([^()|]*)\|[^()]*\)"), ALL, CHOICE, Choice, |_| true),
        sign((".", r"\.\+"), ALL, REGEX, Rest, |_| true),
        // `orders.*` can mean the dot. A second star says that it does.
        sign((".", r"\.\*"), ALL, REGEX, Rest, |at| at.in_expression || !at.follows_word() && !at.after.starts_with('*')),
        sign((".", r"\.\*"), &[Name], REGEX, Rest, |at| !at.after.starts_with('*')),
        sign(("\\", r"\\[dwS]TIMES"), ALL, REGEX, Part, |at| at.ends_word()),
        sign(("\\", r"\\([.*?/\[\]_-])"), ALL, "an escaped character", Text, |_| true),
        sign(("$", r"\$"), &[Path, Key], REGEX, Text, |at| at.after.is_empty()),
        sign(("$", r"\$"), &[Value, Name], REGEX, Text, |at| at.after.is_empty() && at.in_expression),
        // Globs. `*name` is from Rails and Express.
        sign(("*", r"\*\*(?:/\*+)?"), &[Path], GLOB, Rest, |_| true),
        sign(("*", r"\*(ID)?"), &[Path], GLOB, Rest, |at| at.is_last_segment()),
        sign(("*", r"\*+"), &[Key], GLOB, Rest, |_| true),
        sign(("*", r"\*"), &[Path], GLOB, Part, |_| true),
        sign((".", r"\.\.\."), &[Path], GLOB, Rest, |at| at.is_last_segment()),
        sign(("?", r"\?+"), NO_VALUE, GLOB, Part, |at| !at.after.contains('=') && (at.after != "*" || !at.follows_word())),
        sign(("?", r"\?+"), &[Value], GLOB, Part, |at| !at.before.is_empty() && at.after.is_empty()),
        sign(("[", r"\[\[?\.\.\.(ID)\]\]?"), &[Path], CAPTURE, Rest, |_| true),
        sign(("[", r#"\[[^\[\]:"]+\]TIMES|\[\^:\]TIMES"#), NO_VALUE, "a set of characters", Part, |_| true),
        sign(("[", r"\[\^?(?:[A-Za-z0-9]-[A-Za-z0-9])+[_-]*\]TIMES"), &[Value], "a set of characters", Part, |_| true),
        // Express, Rails, Flask, Rocket, shells.
        sign((":", r":(ID)[*+]"), &[Path], CAPTURE, Rest, |at| at.starts_segment()),
        sign((":", r":(ID)(?:\([^()]*\))?\??"), &[Path], CAPTURE, Part, |at| at.before.ends_with(['/', '.', '-', '='])),
        sign(("<", r"<path:(ID)>|<(ID)\.\.>"), NO_VALUE, CAPTURE, Rest, |_| true),
        sign(("<", r"<(?:[a-z]+:)?(ID(?:-ID)*)>"), NO_VALUE, CAPTURE, Part, |_| true),
        sign(("$", r"\$(?:(ID)|[0-9])"), NO_VALUE, CAPTURE, Part, |at| at.is_variable()),
        // printf and SQL.
        sign(("%", "%[sd]"), NO_VALUE, CAPTURE, Part, |at| at.ends_word()),
        sign(("%", "%"), &[Name], GLOB, Rest, |_| true),
        sign(("%", "%"), &[Path, Key], GLOB, Rest, |at| !at.is_percent_encoding()),
        sign(("%", "%"), &[Value], GLOB, Rest, |at| !at.is_percent_encoding() && !at.before.ends_with(|c: char| c.is_ascii_digit())),
        sign((",|", r"[,|].+"), &[Name], CHOICE, Choice, |_| true),
    ]
};

#[cfg(test)]
mod tests {
    use super::SIGNS;

    #[test]
    fn every_sign_compiles_and_takes_at_least_one_character() {
        for sign in SIGNS {
            assert!(!sign.compile().is_match(""), "{}", sign.expression);
        }
    }
}
