//! The configuration keys with which an HTTP rule reads values outside the path. `captures` takes the ids of resources
//! from the body, the query or a header field. `json`, `xml` and `form` in `match` are conditions on such values.

use super::scalars::{CaptureName, FormField, IdHeader, JsonSelector, XmlSelector};
use crate::config::{
    ANY_NAME, Choice, ConfigItem, ConfigReader, KeyDefinition, OneOrMore, Optional, Pairs, PlacedValue,
    ValueKind, ValueShape,
};
use crate::decide::rules::{BodyCondition, IdSource, IdType, NamedCapture, ValuePattern};
use crate::wire::body::BodySelector;
use crate::{section, words};

section! {
    /// Where the values of a capture are. You must set at least one source, and the values of all sources count.
    pub(crate) struct CaptureKeys = "a capture" => CaptureSources {
        /// A selector for a JSON body, made of $, .name, ['name'], [n] and [*].
        json: Optional<OneOrMore<JsonSelector>> => "$.orders[*].id",
        /// A selector for an XML body, made of /, //, *, [n] and @name. Names leave out their namespace.
        xml: Optional<OneOrMore<XmlSelector>> => "//OrderId",
        /// A field of a form, or of the query.
        form: Optional<OneOrMore<FormField>> => "id",
        /// A field of the query alone.
        query: Optional<OneOrMore<FormField>> => "id",
        /// A header field.
        header: Optional<OneOrMore<IdHeader>> => "X-Order",
        /// With a type, all spellings of an id have one name, and other values are refused. If left out, a value is
        /// its text.
        r#type: Optional<Choice<IdType>> => "int",
    }
}

words! {
    IdType: "int" => IdType::Int, "uuid" => IdType::Uuid;
}

/// A capture without its name.
#[derive(Clone, Debug)]
pub(crate) struct CaptureSources {
    sources: Box<[IdSource]>,
    id_type: Option<IdType>,
}

impl CaptureKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<CaptureSources> {
        let in_body = [self.json, self.xml, self.form].into_iter().flatten().flatten();
        let sources: Box<[_]> = in_body
            .map(IdSource::Body)
            .chain(self.query.into_iter().flatten().map(IdSource::Query))
            .chain(self.header.into_iter().flatten().map(IdSource::Header))
            .collect();
        if sources.is_empty() {
            let message = format!(
                "{} doesn't say where its values are; add json, xml, form, query or header",
                self.places.name()
            );
            reader.problem(self.places.at, message);
            return None;
        }
        Some(CaptureSources {
            sources,
            id_type: self.r#type,
        })
    }
}

/// The map `captures`, whose keys are the user's own names.
#[derive(Debug)]
pub struct CaptureMap;

impl ValueKind for CaptureMap {
    type Value = Vec<PlacedValue<NamedCapture>>;

    fn shape() -> ValueShape {
        ValueShape::Section("captures", || {
            vec![KeyDefinition::new::<Optional<CaptureKeys>>(
                ANY_NAME, ABOUT_NAME, None, None,
            )]
        })
    }

    fn read(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<Self::Value> {
        let named = Pairs::<CaptureName, CaptureKeys>::read(reader, item)?;
        // Stop if a capture is invalid. Without that capture, the rule's resource would cause a second, misleading
        // error.
        (named.len() == item.entry_count()).then_some(())?;
        let captures = named.into_iter().map(|(name, capture)| PlacedValue {
            at: name.at,
            value: NamedCapture {
                name: name.value,
                sources: capture.sources,
                id_type: capture.id_type,
            },
        });
        Some(captures.collect())
    }
}

const ABOUT_NAME: &[&str] = &["Your own name for the capture. The rule's resource has it in braces."];

/// The conditions under one key of `match`.
pub(super) fn conditions(
    pairs: Option<&[(PlacedValue<BodySelector>, ValuePattern)]>,
) -> impl Iterator<Item = BodyCondition> {
    pairs
        .into_iter()
        .flatten()
        .map(|(selector, pattern)| BodyCondition {
            selector: selector.value.clone(),
            pattern: pattern.clone(),
        })
}
