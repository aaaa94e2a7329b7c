//! Generic *kinds* for [`section!`](crate::section) blocks. A kind is a marker type that says how a key's value is
//! read. The kinds here wrap other kinds: optional keys, lists, choices among fixed words, and maps with the user's
//! own keys.

use super::key::{ScalarKind, ValueKind};
use super::problem::FilePosition;
use super::reader::{ConfigItem, ConfigReader};
use super::shape::ValueShape;
use super::tree::YamlValue;

/// A key that can be left out.
#[derive(Debug)]
pub struct Optional<K>(K);

impl<K: ValueKind> ValueKind for Optional<K> {
    type Value = Option<K::Value>;

    fn shape() -> ValueShape {
        K::shape()
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        K::read(reader, item).map(Some)
    }

    fn left_out() -> Option<Self::Value> {
        Some(None)
    }
}

/// A value with its position in the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlacedValue<T> {
    /// The position of the value.
    pub(crate) at: FilePosition,
    /// The value.
    pub(crate) value: T,
}

/// Reads a value as a [`PlacedValue`], so that a later problem can point to one entry of a list.
#[derive(Debug)]
pub struct WithPlace<K>(K);

impl<K: ValueKind> ValueKind for WithPlace<K> {
    type Value = PlacedValue<K::Value>;

    fn shape() -> ValueShape {
        K::shape()
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        let at = item.node.at;
        K::read(reader, item).map(|value| PlacedValue { at, value })
    }
}

/// A list with at least one entry.
#[derive(Debug)]
pub struct List<K>(K);

impl<K: ValueKind> ValueKind for List<K> {
    type Value = Vec<K::Value>;

    fn shape() -> ValueShape {
        ValueShape::List {
            entry: Box::new(K::shape()),
            may_be_empty: false,
        }
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        let what = match K::shape() {
            ValueShape::Scalar(_, several, _) => format!("a list of {several}"),
            _ => "a list".to_owned(),
        };
        let entries = reader.entries(item, &what)?;
        // Invalid entries are reported and skipped. The others are kept, so that later checks can find more problems.
        let mut values = Vec::new();
        for entry in &entries {
            if reader.problems.is_truncated() {
                return None;
            }
            values.extend(K::read(reader, entry));
        }
        Some(values)
    }
}

/// A list that may be empty.
#[derive(Debug)]
pub struct MaybeEmpty<K>(K);

impl<K: ValueKind> ValueKind for MaybeEmpty<K> {
    type Value = Vec<K::Value>;

    fn shape() -> ValueShape {
        ValueShape::List {
            entry: Box::new(K::shape()),
            may_be_empty: true,
        }
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        match &item.node.value {
            YamlValue::List(nodes) if nodes.is_empty() => Some(Vec::new()),
            _ => List::<K>::read(reader, item),
        }
    }
}

/// One value, or a list that may be empty.
#[derive(Debug)]
pub struct AnyNumber<K>(K);

impl<K: ValueKind> ValueKind for AnyNumber<K> {
    type Value = Vec<K::Value>;

    fn shape() -> ValueShape {
        OneOrMore::<K>::shape()
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        match &item.node.value {
            YamlValue::List(nodes) if nodes.is_empty() => Some(Vec::new()),
            _ => OneOrMore::<K>::read(reader, item),
        }
    }

    fn left_out() -> Option<Self::Value> {
        Some(Vec::new())
    }
}

/// One value, or a list with at least one.
#[derive(Debug)]
pub struct OneOrMore<K>(K);

impl<K: ValueKind> ValueKind for OneOrMore<K> {
    type Value = Vec<K::Value>;

    fn shape() -> ValueShape {
        ValueShape::OneOrMore(Box::new(K::shape()))
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        if let YamlValue::List(_) = item.node.value {
            return List::<K>::read(reader, item);
        }
        let what = match K::shape() {
            ValueShape::Scalar(_, several, _) => format!("one of {several}, or a list"),
            _ => "one value, or a list".to_owned(),
        };
        K::read(reader, &item.expecting(what)).map(|value| vec![value])
    }
}

/// A map whose keys are the user's own.
#[derive(Debug)]
pub struct Pairs<K, V>(K, V);

impl<K: ScalarKind, V: ValueKind> ValueKind for Pairs<K, V> {
    type Value = Vec<(PlacedValue<K::Value>, V::Value)>;

    fn shape() -> ValueShape {
        ValueShape::Pairs
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        let entries = match &item.node.value {
            YamlValue::Map(entries) if !entries.is_empty() => entries,
            _ => {
                reader.report_wrong_kind(item, &item.path, "a map of field names and their values");
                return None;
            }
        };
        let mut pairs = Vec::new();
        for entry in entries.iter() {
            let path = format!("{}.{}", item.path, entry.key);
            let mut item = ConfigItem::new(&entry.node, entry.at, path.clone());
            if !matches!(V::shape(), ValueShape::Section(..)) {
                item = item.expecting("one value");
            }
            let value = V::read(reader, &item);
            let at = entry.at;
            match K::parse(&entry.key) {
                Ok(key) => pairs.extend(value.map(|value| (PlacedValue { at, value: key }, value))),
                Err(message) => reader.problem(at, format!("{path}: {message}")),
            }
        }
        Some(pairs)
    }
}

/// One value, or a map.
#[derive(Clone, Debug)]
pub enum Either<V, M> {
    /// The value.
    Value(V),
    /// The map.
    Map(M),
}

impl<V: ValueKind, M: ValueKind> ValueKind for Either<V, M> {
    type Value = Either<V::Value, M::Value>;

    fn shape() -> ValueShape {
        ValueShape::Either(Box::new(V::shape()), Box::new(M::shape()))
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Either<V::Value, M::Value>> {
        if let YamlValue::Map(_) = item.node.value {
            return M::read(reader, item).map(Either::Map);
        }
        let what = match V::shape() {
            ValueShape::Scalar(what, ..) => format!("{what}, or a map"),
            _ => "a value, or a map".to_owned(),
        };
        V::read(reader, &item.expecting(what)).map(Either::Value)
    }
}

/// A type whose values are words in the configuration. Declared by [`words!`](crate::words).
pub trait WordEnum: Copy + 'static {
    /// Each word with the value that it stands for.
    const WORDS: &'static [(&'static str, Self)];
}

/// Declares the words of a type.
#[macro_export]
macro_rules! words {
    ($($kind:ty: $($word:literal => $value:expr),+;)+) => {$(
        impl $crate::config::WordEnum for $kind {
            const WORDS: &'static [(&'static str, Self)] = &[$(($word, $value)),+];
        }
    )+};
}

/// One of the words of a type.
#[derive(Debug)]
pub struct Choice<W>(W);

impl<W: WordEnum> ValueKind for Choice<W> {
    type Value = W;

    fn shape() -> ValueShape {
        ValueShape::Words(W::WORDS.iter().map(|(word, _)| *word).collect())
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<W> {
        reader.choose(item, W::WORDS)
    }
}
