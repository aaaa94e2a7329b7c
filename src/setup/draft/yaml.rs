//! A small YAML writer for the files that `init` generates. It keeps the order of keys, and can add comments. Strings
//! are quoted where necessary, so the gate reads each one back as the same string.

#[derive(Clone)]
pub(crate) enum Yaml {
    Text(String),
    List(Vec<Yaml>),
    Map(Vec<(&'static str, Yaml)>),
    /// A value that is written on one line, with a comment after it.
    Commented(Box<Yaml>, &'static str),
    /// No value. [`Yaml::with`] leaves out a key whose value is `Absent`.
    Absent,
}

/// Builds a map: `yaml! { name: "job", token: yaml! { header: "Fencing-Token" } }`. A key with `None` is left out.
macro_rules! yaml {
    ($($key:ident: $value:expr),* $(,)?) => {
        $crate::setup::draft::Yaml::Map(Vec::new())$(.with(stringify!($key), $value))*
    };
}
pub(crate) use yaml;

impl Yaml {
    /// This map with one more key.
    pub(crate) fn with(self, key: &'static str, value: impl Into<Yaml>) -> Yaml {
        match value.into() {
            Yaml::Absent => self,
            value => self.and(Yaml::Map(vec![(key, value)])),
        }
    }

    /// A map with the keys of this map, and then those of `other`.
    pub(crate) fn and(self, other: Yaml) -> Yaml {
        let (Yaml::Map(own), Yaml::Map(more)) = (self, other) else {
            unreachable!("only maps have keys");
        };
        Yaml::Map([own, more].concat())
    }

    pub(crate) fn commented(self, comment: &'static str) -> Yaml {
        Yaml::Commented(Box::new(self), comment)
    }

    /// The value in block style: one line for each entry, and further lines for a large entry.
    pub(crate) fn lines(&self) -> Vec<String> {
        let indented = |line: String| format!("  {line}");
        let mut lines = Vec::new();
        match self {
            Yaml::Map(entries) => {
                for (key, value) in entries {
                    if value.suits_one_line() {
                        lines.push(format!("{key}: {}", value.inline()));
                    } else {
                        lines.push(format!("{key}:"));
                        lines.extend(value.lines().into_iter().map(indented));
                    }
                }
            }
            Yaml::List(entries) => {
                for entry in entries {
                    let mut own = if entry.suits_one_line() {
                        vec![entry.inline()]
                    } else {
                        entry.lines()
                    };
                    lines.push(format!("- {}", own.remove(0)));
                    lines.extend(own.into_iter().map(indented));
                }
            }
            _ => lines.push(self.inline()),
        }
        lines
    }

    /// The value in flow style, on one line. It has no comments, so it can stand between brackets.
    pub(super) fn to_flow_text(&self) -> String {
        self.strip_comments().inline()
    }

    fn strip_comments(&self) -> Yaml {
        match self {
            Yaml::List(entries) => Yaml::List(entries.iter().map(Yaml::strip_comments).collect()),
            Yaml::Map(entries) => Yaml::Map(
                entries
                    .iter()
                    .map(|(key, value)| (*key, value.strip_comments()))
                    .collect(),
            ),
            Yaml::Commented(value, _) => value.strip_comments(),
            Yaml::Text(_) | Yaml::Absent => self.clone(),
        }
    }

    /// The value that the gate parses from the written lines, before it substitutes variables.
    pub(super) fn to_json_value(&self) -> serde_json::Value {
        match self {
            Yaml::Text(text) => escape_variables(text).into(),
            Yaml::List(entries) => entries.iter().map(Yaml::to_json_value).collect(),
            Yaml::Map(entries) => entries
                .iter()
                .map(|(key, value)| (*key, value.to_json_value()))
                .collect(),
            Yaml::Commented(value, _) => value.to_json_value(),
            Yaml::Absent => serde_json::Value::Null,
        }
    }

    fn suits_one_line(&self) -> bool {
        let may_be_inside = |value: &Yaml| !matches!(value, Yaml::Commented(..)) && value.suits_one_line();
        match self {
            Yaml::Map(entries) => {
                entries.iter().all(|(_, value)| may_be_inside(value))
                    && self.inline().len() <= INLINE_MAP_BYTES_MAX
            }
            Yaml::List(entries) => entries.iter().all(|entry| matches!(entry, Yaml::Text(_))),
            Yaml::Text(_) | Yaml::Commented(..) | Yaml::Absent => true,
        }
    }

    fn inline(&self) -> String {
        match self {
            Yaml::Text(text) if needs_no_quotes(text) => text.clone(),
            Yaml::Text(text) => serde_json::Value::from(escape_variables(text)).to_string(),
            Yaml::List(entries) => format!(
                "[{}]",
                entries.iter().map(Yaml::inline).collect::<Vec<_>>().join(", ")
            ),
            Yaml::Map(entries) if entries.is_empty() => "{}".into(),
            Yaml::Map(entries) => {
                let entries = entries
                    .iter()
                    .map(|(key, value)| format!("{key}: {}", value.inline()));
                format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
            }
            Yaml::Commented(value, comment) => format!("{}   # {comment}", value.inline()),
            Yaml::Absent => "null".into(),
        }
    }
}

/// Escapes dollar signs. The gate reads `${` as the start of a variable, and `$$` as one dollar sign.
fn escape_variables(text: &str) -> String {
    match text.contains("${") || text.contains("$$") {
        true => text.replace('$', "$$"),
        false => text.into(),
    }
}

/// Whether the text needs no quotes: the gate reads it as the same string without them.
fn needs_no_quotes(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character))
        && !text.eq_ignore_ascii_case("null")
}

impl From<&str> for Yaml {
    fn from(text: &str) -> Yaml {
        Yaml::Text(text.into())
    }
}

impl From<String> for Yaml {
    fn from(text: String) -> Yaml {
        Yaml::Text(text)
    }
}

impl<T: Into<Yaml>> From<Vec<T>> for Yaml {
    /// An empty list becomes [`Yaml::Absent`], because the configuration has no empty lists.
    fn from(entries: Vec<T>) -> Yaml {
        match entries.is_empty() {
            true => Yaml::Absent,
            false => Yaml::List(entries.into_iter().map(Into::into).collect()),
        }
    }
}

impl<T: Into<Yaml>> From<Option<T>> for Yaml {
    fn from(value: Option<T>) -> Yaml {
        value.map_or(Yaml::Absent, Into::into)
    }
}

/// The longest map that is written on one line, in bytes.
const INLINE_MAP_BYTES_MAX: usize = 124;
