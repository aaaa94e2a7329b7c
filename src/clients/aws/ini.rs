//! Parses the INI files of the AWS tools as botocore does, which leaves most of the work to Python's `configparser`.
//!
//! Keys ignore case, and headings don't. A comment needs a line of its own, except behind a heading. Quotes are a part of
//! the value. The parsed types have no `Debug`, because the files contain secrets.

use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct IniFile {
    sections: Vec<IniSection>,
    /// The first line for which botocore refuses the whole file, and why. The other lines are parsed all the same.
    pub(crate) syntax_error: Option<(usize, IniSyntaxError)>,
}

pub(super) struct IniSection {
    pub(crate) heading: String,
    pub(crate) line: usize,
    /// The section's keys and values. Indented lines below a key continue its value, each after a newline.
    values: IniValues,
}

pub(super) type IniValues = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum IniSyntaxError {
    #[error("the file begins with a byte order mark; save it as UTF-8 without one")]
    ByteOrderMark,
    #[error("a key stands before the first heading; write [default] above it")]
    NoHeading,
    #[error("the line is neither a [heading] nor KEY = VALUE; correct it, or put # before it")]
    Unknown,
    #[error("the file has this heading twice; remove one")]
    RepeatedHeading,
    #[error("the section has this key twice; remove one")]
    RepeatedKey,
    #[error("the line is indented below a key without a value, but is not KEY = VALUE; join the two lines")]
    NotNested,
}

impl IniFile {
    pub(crate) fn read(text: &str) -> IniFile {
        let mut reader = IniParser::default();
        let unmarked = text.strip_prefix('\u{feff}');
        reader.ini.syntax_error = unmarked.map(|_| (1, IniSyntaxError::ByteOrderMark));
        let text = unmarked.unwrap_or(text).replace("\r\n", "\n");
        for (number, line) in (1..).zip(text.split(['\n', '\r'])) {
            if let Err(syntax_error) = reader.read_line(number, line) {
                reader.ini.syntax_error.get_or_insert((number, syntax_error));
            }
        }
        reader.ini
    }

    /// The values of the last section whose heading `fits`, merged with those of `[DEFAULT]`.
    pub(crate) fn values(&self, fits: impl Fn(&str) -> bool) -> Option<IniValues> {
        let is_wanted = |section: &&IniSection| section.heading != DEFAULTS && fits(&section.heading);
        let own = self.sections.iter().rfind(is_wanted)?;
        let defaults = self.sections.iter().filter(|section| section.heading == DEFAULTS);
        Some(
            defaults
                .chain([own])
                .flat_map(|section| section.values.clone())
                .collect(),
        )
    }

    pub(crate) fn first_with(&self, key: &str) -> Option<&IniSection> {
        self.sections
            .iter()
            .find(|section| section.values.contains_key(key))
    }
}

/// Looks up a nested key: one of the `KEY = VALUE` lines that are indented below a key without a value.
pub(super) fn nested<'v>(value: &'v str, key: &str) -> Option<&'v str> {
    let mut pairs = value
        .strip_prefix('\n')?
        .lines()
        .filter_map(|line| line.split_once('='));
    pairs
        .rfind(|(name, _)| name.trim() == key)
        .map(|(_, value)| value.trim())
}

#[derive(Default)]
struct IniParser {
    ini: IniFile,
    /// The index of the open section.
    section: Option<usize>,
    /// The last key of the open section, with its indentation.
    key: Option<(String, usize)>,
}

impl IniParser {
    fn read_line(&mut self, number: usize, line: &str) -> Result<(), IniSyntaxError> {
        let text = line.trim();
        if text.is_empty() || text.starts_with(['#', ';']) {
            return Ok(());
        }
        let depth = line.chars().take_while(|sign| sign.is_whitespace()).count();
        if let Some(value) = self.value_above(depth) {
            *value += &format!("\n{text}");
            let is_wrong = value.starts_with('\n') && !text.contains('=');
            return if is_wrong {
                Err(IniSyntaxError::NotNested)
            } else {
                Ok(())
            };
        }
        self.key = None;
        match text.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
            Some((heading, _)) if !heading.is_empty() => self.open(heading, number),
            Some(_) | None => self.add(text, depth),
        }
    }

    /// The value that a line with this indentation continues.
    fn value_above(&mut self, depth: usize) -> Option<&mut String> {
        let (key, _) = self.key.as_ref().filter(|(_, above)| depth > *above)?;
        self.ini.sections[self.section?].values.get_mut(key)
    }

    fn open(&mut self, heading: &str, line: usize) -> Result<(), IniSyntaxError> {
        let sections = &mut self.ini.sections;
        let known = sections.iter().position(|section| section.heading == heading);
        self.section = known.or(Some(sections.len()));
        match known {
            None => sections.push(IniSection {
                heading: heading.to_owned(),
                line,
                values: IniValues::new(),
            }),
            Some(_) if heading == DEFAULTS => {}
            Some(_) => return Err(IniSyntaxError::RepeatedHeading),
        }
        Ok(())
    }

    fn add(&mut self, text: &str, depth: usize) -> Result<(), IniSyntaxError> {
        let pair = text.split_once(['=', ':']).filter(|(key, _)| !key.is_empty());
        let (key, value) = pair.ok_or(IniSyntaxError::Unknown)?;
        let key = key.trim().to_lowercase();
        let values = &mut self.ini.sections[self.section.ok_or(IniSyntaxError::NoHeading)?].values;
        if values.contains_key(&key) {
            return Err(IniSyntaxError::RepeatedKey);
        }
        values.insert(key.clone(), value.trim().to_owned());
        self.key = Some((key, depth));
        Ok(())
    }
}

/// The heading of the section whose values all other sections of the file inherit.
const DEFAULTS: &str = "DEFAULT";
