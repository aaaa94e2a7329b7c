//! Detects the syntax of other tools in a pattern of the configuration: globs, routes of web frameworks, regular
//! expressions and SQL. fencegate reads such syntax as fixed text, so the rule would match nothing that clients send.
//! This module translates the pattern into fencegate's syntax, for a hint in an error or a warning.
//!
//! It only gives advice, and never changes what a pattern matches.

use std::sync::OnceLock;

use regex::Regex;

use super::id_type::IdType;
use super::template_syntax::quoted;

/// The kinds of patterns that the configuration has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PatternKind {
    /// The path of an HTTP request.
    Path,
    /// A key of Redis.
    Key,
    /// The value of a field, or a name in a certificate. Its only wildcard is `*`.
    Value,
    /// The name of a database or of a user. Its only wildcard is `*`.
    Name,
}

use PatternKind::{Key, Name, Path, Value};

/// A pattern that has the syntax of another tool.
#[derive(Debug)]
pub(crate) struct ForeignPattern {
    /// The first foreign construct in the pattern, such as `:id`.
    construct: String,
    /// What that construct means in other tools, in words.
    description: &'static str,
    /// The pattern in our syntax.
    translated: String,
    /// The pattern with all foreign constructs quoted as fixed text.
    literal: String,
    /// Whether the pattern lists choices, of which `translated` has the first.
    has_choices: bool,
    syntax: PatternKind,
}

impl ForeignPattern {
    /// Looks for foreign syntax in a pattern. `None` if there is none.
    pub(crate) fn read(text: &str, syntax: PatternKind) -> Option<ForeignPattern> {
        let mut read = ForeignPattern {
            construct: String::new(),
            description: "",
            translated: String::new(),
            literal: String::new(),
            has_choices: false,
            syntax,
        };
        let mut at = 0;
        while let Some(next) = text[at..].chars().next() {
            // No foreign construct starts with a letter or a digit.
            let own = next.is_ascii_alphanumeric().then_some(1);
            let own = own.or_else(|| native_syntax_len(&text[at..], syntax));
            let found = own.is_none().then(|| read.translate(text, at)).flatten();
            at += found.unwrap_or_else(|| read.keep(&text[at..at + own.unwrap_or(next.len_utf8())]));
        }
        (!read.construct.is_empty()).then_some(read)
    }

    /// A hint with the translated pattern. `None` if `is_valid` refuses the translation.
    pub(crate) fn suggestion(&self, is_valid: impl Fn(&str) -> bool) -> Option<String> {
        let more = match self.syntax {
            _ if self.has_choices => ", and one more rule for each other choice",
            Path if self.construct == "*" && self.translated.rsplit('/').next()?.contains("{name}") => {
                " ({*name} in place of {name} also takes the folders below)"
            }
            Key if self.construct == "*" && self.translated.contains("{name}:") => {
                " ({name} takes no colon here, so keys with more parts need more rules)"
            }
            _ => "",
        };
        let is_sound = !self.translated.is_empty() && is_valid(&self.translated);
        is_sound.then(|| format!("write {:?}{more}", self.translated))
    }

    /// The warning for `text`, a pattern that is valid but probably doesn't mean what its author thinks.
    pub(crate) fn warning(&self, text: &str, is_valid: impl Fn(&str) -> bool) -> String {
        let hint = self.suggestion(&is_valid).unwrap_or_else(|| {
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
        let construct = &self.construct;
        let what = self.description;
        format!("{construct:?} in {text:?} is fixed text here, not {what}; {hint}{literal}")
    }

    /// Copies text that is not foreign into both versions of the pattern, and returns its length.
    fn keep(&mut self, text: &str) -> usize {
        self.translated.push_str(text);
        self.literal.push_str(text);
        text.len()
    }

    /// Translates the foreign construct that starts at `at`, if there is one, and returns its length.
    fn translate(&mut self, text: &str, at: usize) -> Option<usize> {
        let (before, rest) = text.split_at(at);
        let constructs = CONSTRUCTS.iter().zip(&EXPRESSIONS);
        let mut constructs = constructs.filter(|(construct, _)| {
            construct.pattern_kinds.contains(&self.syntax)
                && rest.starts_with(|c| construct.first.contains(c))
        });
        let (construct, found) = constructs.find_map(|(construct, expression)| {
            let found = expression.get_or_init(|| construct.compile()).captures(rest)?;
            let context = ConstructContext {
                before,
                construct: &rest[..found[0].len()],
                after: &rest[found[0].len()..],
                in_expression: self.description == REGEX,
            };
            (construct.applies)(&context).then_some((construct, found))
        })?;
        let whole = &found[0];
        let inner = found.iter().skip(1).flatten().next();
        if self.construct.is_empty() {
            self.construct = whole.into();
            self.description = construct.description;
        }
        self.literal += &format!("{{'{whole}'}}");
        self.add(
            construct.meaning,
            inner.map(|inner| inner.as_str()),
            &rest[whole.len()..],
        );
        // In a glob, the star of `order:[0-9]*` takes the whole rest of the key.
        if self.syntax == Key && whole == rest && whole.ends_with("]*") {
            self.translated.push('*');
        }
        Some(whole.len())
    }

    /// Appends our syntax for one construct to `translated`. `inner` is the name or text inside the construct, and
    /// `after` is the rest of the pattern.
    fn add(&mut self, meaning: ConstructMeaning, inner: Option<&str>, after: &str) {
        let text = inner.unwrap_or_default();
        match (meaning, self.syntax) {
            (ConstructMeaning::Text, Path | Key) if text.contains(['*', '?', '[']) => {
                self.translated += &format!("{{'{text}'}}");
            }
            (ConstructMeaning::Text | ConstructMeaning::Choice, _) => self.translated += text,
            (ConstructMeaning::Part | ConstructMeaning::Rest, Value | Name)
                if self.translated.ends_with('*') => {}
            (ConstructMeaning::Part | ConstructMeaning::Rest, Value | Name) => self.translated.push('*'),
            (ConstructMeaning::Rest, Key) if matches!(after, "" | "$") => self.translated.push('*'),
            // A pattern may not have two captures in a row, so the previous capture also stands for this construct.
            (ConstructMeaning::Part | ConstructMeaning::Rest, Path | Key)
                if self.translated.ends_with('}') => {}
            (ConstructMeaning::Part | ConstructMeaning::Rest, Path | Key) => {
                self.add_capture(meaning, inner, after)
            }
        }
        self.has_choices |= meaning == ConstructMeaning::Choice;
    }

    /// Appends `{name}` or `{*rest}` to `translated`, with a name that the pattern doesn't use yet.
    fn add_capture(&mut self, meaning: ConstructMeaning, name: Option<&str>, after: &str) {
        let is_alone = !self
            .translated
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .contains('{');
        let (star, usual) = match meaning == ConstructMeaning::Rest && self.syntax == Path && is_alone {
            true => ("*", "rest"),
            false => ("", "name"),
        };
        let stem = name.filter(|name| *name != "host").unwrap_or(usual);
        let is_free = |name: &String| {
            let closed = format!("{name}}}");
            !self.translated.contains(&closed) && !after.contains(&closed)
        };
        let mut names = std::iter::once(stem.to_owned()).chain((2..10).map(|n| format!("{stem}{n}")));
        let name = names.find(is_free).unwrap_or_default();
        self.translated += &format!("{{{star}{name}}}");
    }
}

/// The warning for a pattern whose only wildcard is `*`, if it has the syntax of another tool.
pub(crate) fn warning_about_glob(text: &str, syntax: PatternKind) -> Option<String> {
    Some(ForeignPattern::read(text, syntax)?.warning(text, |_| true))
}

/// The warning for a Redis key pattern whose hash tag looks like a placeholder of Jinja or Go: `{{id}}`,
/// `{{ order }}`. Other names, as in `{{orders}}`, count as real hash tags.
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
fn native_syntax_len(rest: &str, syntax: PatternKind) -> Option<usize> {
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
        .filter(|(_, word)| IdType::from_alias(word.trim()).is_some());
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

/// A construct of another tool's syntax, and how to recognise and translate it.
struct ForeignConstruct {
    /// The characters that the construct can start with. This test lets most patterns skip the regular expression.
    first: &'static str,
    /// A regular expression for the construct. `ID` stands for a name, and `TIMES` for an optional `+`, `*`, `?` or
    /// `{3}`. Its group captures a name or a text.
    expression: &'static str,
    pattern_kinds: &'static [PatternKind],
    description: &'static str,
    meaning: ConstructMeaning,
    /// Whether a match in this context is foreign syntax. In other contexts, real names contain the same characters.
    applies: fn(&ConstructContext<'_>) -> bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConstructMeaning {
    /// Any text within a segment.
    Part,
    /// Any text.
    Rest,
    /// The text in the group, or nothing.
    Text,
    /// The text in the group, or other choices.
    Choice,
}

/// A possible foreign construct, and the rest of the pattern around it.
struct ConstructContext<'t> {
    before: &'t str,
    construct: &'t str,
    after: &'t str,
    /// Whether the first construct in the pattern has shown that it is a regular expression.
    in_expression: bool,
}

impl ConstructContext<'_> {
    fn starts_segment(&self) -> bool {
        self.before.ends_with('/')
    }

    fn is_last_segment(&self) -> bool {
        let next = self.after.trim_start_matches([',', ';', '|', ' ']);
        // A segment is also the last one if a separator and another path follow it.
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
        let is_real = |name: &str| name.eq_ignore_ascii_case(&self.construct[1..]);
        !self.follows_word() && !REAL_DOLLAR_NAMES.split(' ').any(is_real)
    }
}

impl ForeignConstruct {
    fn compile(&self) -> Regex {
        let expression = self.expression.replace("ID", "[A-Za-z_][A-Za-z0-9_]*");
        let expression = expression.replace("TIMES", r"(?:[+*?]|\{[0-9,]+\})?");
        Regex::new(&format!("^(?:{expression})")).expect("a test compiles every sign")
    }
}

const fn construct(
    (first, expression): (&'static str, &'static str),
    syntaxes: &'static [PatternKind],
    what: &'static str,
    meaning: ConstructMeaning,
    counts: fn(&ConstructContext<'_>) -> bool,
) -> ForeignConstruct {
    ForeignConstruct {
        first,
        expression,
        pattern_kinds: syntaxes,
        description: what,
        meaning,
        applies: counts,
    }
}

const ALL: &[PatternKind] = &[Path, Key, Value, Name];
const ALL_BUT_VALUE: &[PatternKind] = &[Path, Key, Name];

const REGEX: &str = "a part of a regular expression";
const GLOB: &str = "a wildcard";
const CAPTURE: &str = "a capture";
const CHOICE: &str = "a list of choices";

/// Segments that start with `$` in OData, FHIR, Azure's storage and Windows.
const REAL_DOLLAR_NAMES: &str = "metadata batch count value ref links all entity crossjoin each query filter root web logs \
    blobchangefeed validate everything export import expand lookup meta process reindex graphql recycle sys";

static EXPRESSIONS: [OnceLock<Regex>; CONSTRUCTS.len()] = [const { OnceLock::new() }; CONSTRUCTS.len()];

/// The known constructs. The first one that matches is used.
#[rustfmt::skip]
const CONSTRUCTS: &[ForeignConstruct] = {
    use ConstructMeaning::{Choice, Part, Rest, Text};
    &[
        construct((" \t", r"[ \t]+"), ALL, "blank space around the pattern", Text, |at| at.before.is_empty() || at.after.is_empty()),
        // nginx, and the ACLs of Redis.
        construct(("^~=", r"(?:\^~|~\*?|=) +\^?|~?\^"), ALL, REGEX, Text, |at| at.before.is_empty()),
        construct(("/", r"/\^"), &[Name], REGEX, Text, |at| at.before.is_empty()),
        construct(("^", r"\^"), &[Path], REGEX, Text, |at| at.starts_segment()),
        construct(("~", "~"), &[Key], "the start of a key pattern in an ACL", Text, |at| at.before.is_empty()),
        // Several patterns in one text.
        construct((",;| ", r"[,;| ]{1,3}/.*"), &[Path], CHOICE, Choice, |_| true),
        construct(("*", r"(\*)[,;| ].+"), &[Key], CHOICE, Choice, |_| true),
        construct((",", r", .+"), &[Key], CHOICE, Choice, |_| true),
        // Ruby and Elixir.
        construct(("#%", "[#%]"), &[Path, Key], "the start of a capture", Text, |at| at.precedes_capture() && !at.follows_word()),
        // Go, ASP.NET, API gateways, Starlette, Spring.
        construct(("{", r"\{\*\*?(ID)\}|\{(ID)(?:\.\.\.|[+*]|=\*\*|: ?(?:path|\.?\*|\.\+))\}"), &[Path, Key], CAPTURE, Rest, |_| true),
        construct(("{", r"\{(ID)(?:\?|=\*|:(?:[^{}]|\{[0-9,]+\})+)\}"), &[Path], CAPTURE, Part, |_| true),
        construct(("{", r"\{(ID): ?[\[\\](?:[^{}]|\{[0-9,]+\})+\}"), &[Key], CAPTURE, Part, |_| true),
        construct(("{", r"\{\{ ?(ID) ?\}\}"), &[Path, Value, Name], CAPTURE, Part, |_| true),
        construct(("{", r"\{\*?ID\}"), &[Value, Name], CAPTURE, Part, |_| true),
        construct(("{", r#"\{([^{},"]*),[^{}"]*\}"#), ALL, CHOICE, Choice, |_| true),
        construct(("{", r"\{\$\}"), &[Path], REGEX, Text, |_| true),
        // Regular expressions.
        construct(("(", r"\((?:\?P?<(ID)>)?\.[*+]\)"), ALL, REGEX, Rest, |_| true),
        construct(("(", r"\((?:\?P?<(ID)>)?(?:\[|\\[dwS])[^()]*\)TIMES"), ALL, REGEX, Part, |_| true),
        construct(("(", r"\((?:\?:)?([^()|]*)\|[^()]*\)"), ALL, CHOICE, Choice, |_| true),
        construct((".", r"\.\+"), ALL, REGEX, Rest, |_| true),
        // In `orders.*` the dot may be fixed text. Before a second star, as in `.**`, it surely is.
        construct((".", r"\.\*"), ALL, REGEX, Rest, |at| at.in_expression || !at.follows_word() && !at.after.starts_with('*')),
        construct((".", r"\.\*"), &[Name], REGEX, Rest, |at| !at.after.starts_with('*')),
        construct(("\\", r"\\[dwS]TIMES"), ALL, REGEX, Part, |at| at.ends_word()),
        construct(("\\", r"\\([.*?/\[\]_-])"), ALL, "an escaped character", Text, |_| true),
        construct(("$", r"\$"), &[Path, Key], REGEX, Text, |at| at.after.is_empty()),
        construct(("$", r"\$"), &[Value, Name], REGEX, Text, |at| at.after.is_empty() && at.in_expression),
        // Globs. `*name` is from Rails and Express.
        construct(("*", r"\*\*(?:/\*+)?"), &[Path], GLOB, Rest, |_| true),
        construct(("*", r"\*(ID)?"), &[Path], GLOB, Rest, |at| at.is_last_segment()),
        construct(("*", r"\*+"), &[Key], GLOB, Rest, |_| true),
        construct(("*", r"\*"), &[Path], GLOB, Part, |_| true),
        construct((".", r"\.\.\."), &[Path], GLOB, Rest, |at| at.is_last_segment()),
        construct(("?", r"\?+"), ALL_BUT_VALUE, GLOB, Part, |at| !at.after.contains('=') && (at.after != "*" || !at.follows_word())),
        construct(("?", r"\?+"), &[Value], GLOB, Part, |at| !at.before.is_empty() && at.after.is_empty()),
        construct(("[", r"\[\[?\.\.\.(ID)\]\]?"), &[Path], CAPTURE, Rest, |_| true),
        construct(("[", r#"\[[^\[\]:"]+\]TIMES|\[\^:\]TIMES"#), ALL_BUT_VALUE, "a set of characters", Part, |_| true),
        construct(("[", r"\[\^?(?:[A-Za-z0-9]-[A-Za-z0-9])+[_-]*\]TIMES"), &[Value], "a set of characters", Part, |_| true),
        // Express, Rails, Flask, Rocket, shells.
        construct((":", r":(ID)[*+]"), &[Path], CAPTURE, Rest, |at| at.starts_segment()),
        construct((":", r":(ID)(?:\([^()]*\))?\??"), &[Path], CAPTURE, Part, |at| at.before.ends_with(['/', '.', '-', '='])),
        construct(("<", r"<path:(ID)>|<(ID)\.\.>"), ALL_BUT_VALUE, CAPTURE, Rest, |_| true),
        construct(("<", r"<(?:[a-z]+:)?(ID(?:-ID)*)>"), ALL_BUT_VALUE, CAPTURE, Part, |_| true),
        construct(("$", r"\$(?:(ID)|[0-9])"), ALL_BUT_VALUE, CAPTURE, Part, |at| at.is_variable()),
        // printf and SQL.
        construct(("%", "%[sd]"), ALL_BUT_VALUE, CAPTURE, Part, |at| at.ends_word()),
        construct(("%", "%"), &[Name], GLOB, Rest, |_| true),
        construct(("%", "%"), &[Path, Key], GLOB, Rest, |at| !at.is_percent_encoding()),
        construct(("%", "%"), &[Value], GLOB, Rest, |at| !at.is_percent_encoding() && !at.before.ends_with(|c: char| c.is_ascii_digit())),
        construct((",|", r"[,|].+"), &[Name], CHOICE, Choice, |_| true),
    ]
};

#[cfg(test)]
mod tests {
    use super::CONSTRUCTS;

    #[test]
    fn every_sign_compiles_and_takes_at_least_one_character() {
        for construct in CONSTRUCTS {
            assert!(!construct.compile().is_match(""), "{}", construct.expression);
        }
    }
}
