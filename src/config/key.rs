//! The macro and the traits by which configuration keys are declared.
//!
//! One line in a [`section!`](crate::section) has a key's name, its kind (the type of its value), its default and its
//! description. Everything else is generated from this line: the struct field, the code that reads it, the JSON
//! Schema, the reference page and the example file.

use super::reader::{ConfigItem, ConfigReader, KeyMap};
use super::shape::{KeyDefinition, ScalarForm, ValueShape};
use super::tree;

/// A type of value that a key can have, such as a duration, a list or a map.
pub trait ValueKind {
    /// The Rust type of the parsed value.
    type Value;

    /// Describes the YAML that a user can write for this kind.
    fn shape() -> ValueShape;

    /// Reads a value of this kind. `None` means that a problem was reported.
    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value>;

    /// The value if the key is left out and has no default. `None` means that the key is required.
    #[must_use]
    fn left_out() -> Option<Self::Value> {
        None
    }
}

/// A kind whose value is a single YAML scalar, and not a list or a map.
pub trait ScalarKind {
    /// The Rust type of the parsed value.
    type Value;
    /// The kind's name in problems, as "a duration" in "this must be a duration".
    const WHAT: &'static str;
    /// The kind's name in the plural, as "durations" in "this must be a list of durations".
    const SEVERAL: &'static str = "values";
    /// The syntax of the value, for the JSON Schema.
    const FORM: ScalarForm = ScalarForm::Text;

    /// Parses the text of a value.
    ///
    /// # Errors
    /// The text is invalid. The message says how to correct it.
    fn parse(text: &str) -> Result<Self::Value, String>;

    /// Parses a value while a configuration is read. A kind overrides this to warn, or to record the canonical form
    /// in which the value is displayed.
    fn parse_in(
        _reader: &mut ConfigReader,
        _item: &ConfigItem<'_>,
        text: &str,
    ) -> Result<Self::Value, String> {
        Self::parse(text)
    }
}

impl KeyDefinition {
    /// A key of a section. `name` is the field's name in Rust, and `text` has the lines of the description.
    #[must_use]
    pub fn new<K: ValueKind>(
        name: &'static str,
        text: &[&str],
        default: Option<&'static str>,
        example: Option<&'static str>,
    ) -> KeyDefinition {
        let lines: Vec<&str> = text.iter().map(|line| line.trim()).collect();
        KeyDefinition {
            name: plain_name(name),
            text: lines.join(" "),
            shape: K::shape(),
            default,
            required: default.is_none() && K::left_out().is_none(),
            example,
        }
    }
}

/// Removes `r#`: the key `match` is a keyword of Rust, so its field is `r#match`.
#[must_use]
pub(crate) fn plain_name(name: &'static str) -> &'static str {
    name.strip_prefix("r#").unwrap_or(name)
}

impl ConfigReader {
    /// Reads the value of a key of this map, or its default.
    pub fn key<K: ValueKind>(
        &mut self,
        map: &KeyMap<'_>,
        name: &'static str,
        default: Option<&'static str>,
    ) -> Option<K::Value> {
        let name = plain_name(name);
        let implied;
        let (node, at) = match (map.entry(name), default) {
            (Some(entry), _) => (&entry.node, entry.at),
            (None, Some(text)) => {
                implied = tree::parse_default(text, map.places.at);
                (&implied, map.places.at)
            }
            (None, None) => return K::left_out(),
        };
        let item = ConfigItem::new(node, at, map.places.path(name));
        let value = K::read(self, &item);
        // Clear this map even after a problem. Its keys are node addresses, and a default's node is freed on return.
        let respelled = std::mem::take(&mut self.canonical_spellings);
        let value = value?;
        let shown = K::shape().show(node, &respelled);
        self.shown.extend(shown.map(|json| (item.path, json)));
        Some(value)
    }
}

/// A map with known keys. Declared by [`section!`](crate::section).
pub trait ConfigSection: Sized {
    /// The section's name in problems.
    const WHAT: &'static str;

    /// The keys that the section can have.
    fn keys() -> Vec<KeyDefinition>;

    /// Reads the section's keys from `map`. `None` means that a problem was reported.
    fn read_keys(reader: &mut ConfigReader, map: &KeyMap<'_>) -> Option<Self>;
}

/// Declares a map of the configuration as a struct with one field for each key.
///
/// ```text
/// section! {
///     /// What the map is about.
///     pub struct Limits = "limits" {
///         ..shared: OtherKeys,                      the keys of another section, in the same map
///         /// What the key means.
///         idle_timeout: Positive = "60s",           with a default
///         /// What the key means.
///         url: HttpUrl => "http://127.0.0.1:9000",  without one; the text is an example
///     }
/// }
/// ```
///
/// With `= "limits" => Other {`, the section needs a method `fn check(self, &mut ConfigReader) -> Option<Other>`.
/// It checks whether the keys fit together, and makes the value that the program gets.
#[macro_export]
macro_rules! section {
    ($(#[doc = $about:literal])+ $vis:vis struct $name:ident = $what:literal { $($keys:tt)+ }) => {
        $crate::section!(@keys [$($about)+] [$vis] $name $what { $($keys)+ });
        $crate::section!(@kind $name [$name] keys _reader { Some(keys) });
    };
    ($(#[doc = $about:literal])+ $vis:vis struct $name:ident = $what:literal => $made:ty { $($keys:tt)+ }) => {
        $crate::section!(@keys [$($about)+] [$vis] $name $what { $($keys)+ });
        $crate::section!(@kind $name [$made] keys reader { keys.check(reader) });
    };
    (@kind $name:ident [$made:ty] $keys:ident $reader:ident $check:block) => {
        impl $crate::config::ValueKind for $name {
            type Value = $made;

            fn shape() -> $crate::config::ValueShape {
                $crate::config::ValueShape::Section(
                    <Self as $crate::config::ConfigSection>::WHAT,
                    <Self as $crate::config::ConfigSection>::keys,
                )
            }

            fn read(
                $reader: &mut $crate::config::ConfigReader,
                item: &$crate::config::ConfigItem<'_>,
            ) -> Option<Self::Value> {
                use $crate::config::ConfigSection;
                let map = $reader.open(item, Self::WHAT, Self::keys())?;
                let $keys = Self::read_keys($reader, &map)?;
                $check
            }
        }
    };
    (@keys [$($about:literal)+] [$vis:vis] $name:ident $what:literal {
        $(..$first:ident: $of_first:ty,)*
        $(
            $(#[doc = $text:literal])+
            $key:ident: $kind:ty $(= $default:literal)? $(=> $example:literal)?,
        )+
        $(..$last:ident: $of_last:ty,)*
    }) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug)]
        $vis struct $name {
            /// The positions of the keys in the file.
            #[allow(dead_code, reason = "a section without checks has no use for it")]
            pub places: $crate::config::KeyPlaces,
            $(
                /// More keys of the same map.
                pub $first: $of_first,
            )*
            $(
                $(#[doc = $text])+
                pub $key: <$kind as $crate::config::ValueKind>::Value,
            )+
            $(
                /// More keys of the same map.
                pub $last: $of_last,
            )*
        }

        impl $crate::config::ConfigSection for $name {
            const WHAT: &'static str = $what;

            fn keys() -> Vec<$crate::config::KeyDefinition> {
                [
                    $(<$of_first as $crate::config::ConfigSection>::keys(),)*
                    vec![$($crate::config::KeyDefinition::new::<$kind>(
                        stringify!($key),
                        &[$($text),+],
                        None$(.or(Some($default)))?,
                        None$(.or(Some($example)))?,
                    )),+],
                    $(<$of_last as $crate::config::ConfigSection>::keys(),)*
                ]
                .concat()
            }

            fn read_keys(
                reader: &mut $crate::config::ConfigReader,
                map: &$crate::config::KeyMap<'_>,
            ) -> Option<Self> {
                // All keys are read before the first `?`, so that the user gets all problems at once.
                $(let $first = <$of_first as $crate::config::ConfigSection>::read_keys(reader, map);)*
                $(let $key = reader.key::<$kind>(map, stringify!($key), None$(.or(Some($default)))?);)+
                $(let $last = <$of_last as $crate::config::ConfigSection>::read_keys(reader, map);)*
                Some($name {
                    places: map.places.clone(),
                    $($first: $first?,)*
                    $($key: $key?,)+
                    $($last: $last?,)*
                })
            }
        }
    };
}

impl<S: ScalarKind> ValueKind for S {
    type Value = S::Value;

    fn shape() -> ValueShape {
        ValueShape::Scalar(S::WHAT, S::SEVERAL, S::FORM)
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<S::Value> {
        let text = reader.text(item, S::WHAT)?;
        S::parse_in(reader, item, text)
            .map_err(|message| reader.problem(item.node.at, format!("{}: {message}", item.path)))
            .ok()
    }
}
