//! Combines the ids that a rule's named `captures` find in one HTTP request. A batch can have many values for each
//! capture, and each combination names one resource. Values from the same elements of a JSON list pair by position.
//! Otherwise every value of one capture is combined with every value of the others.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::capture::NamedCapture;
use super::request::RequestView;
use super::select::InvalidValueError;
use crate::decide::rules::verdict::{RESOURCES_MAX, TOO_MANY_RESOURCES};

/// The ids that one request has for the named captures of one template.
#[derive(Debug)]
pub(super) struct CapturedIds<'a> {
    columns: SmallVec<IdColumn<'a>, 1>,
    /// The number of combinations.
    count: usize,
}

/// The ids of one capture.
#[derive(Debug)]
struct IdColumn<'a> {
    ids: Vec<Cow<'a, str>>,
    /// How many consecutive combinations use the same id.
    stride: usize,
}

/// One id for each named capture of a template.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdCombination<'i> {
    columns: &'i [IdColumn<'i>],
    index: usize,
}

impl<'a> CapturedIds<'a> {
    /// Reads the ids. A write needs a value for each capture. A read that lacks one gets no combination.
    pub(super) fn of(
        captures: &[NamedCapture],
        view: &RequestView<'a>,
    ) -> Result<CapturedIds<'a>, InvalidValueError> {
        CapturedIds::combine(captures, |capture| match capture.ids(view)? {
            ids if ids.is_empty() && view.write => Err(capture.missing_value_error(view)),
            ids => Ok(ids),
        })
    }

    /// Like [`CapturedIds::of`], but skips invalid values. It fails only if there are too many combinations.
    pub(super) fn of_valid_values(
        captures: &[NamedCapture],
        view: &RequestView<'a>,
    ) -> Result<CapturedIds<'a>, InvalidValueError> {
        let ids_of = |capture: &NamedCapture| {
            capture
                .sources
                .iter()
                .flat_map(|source| capture.valid_ids(source, view))
                .collect()
        };
        CapturedIds::combine(captures, |capture| Ok(ids_of(capture)))
    }

    fn combine(
        captures: &[NamedCapture],
        ids_of: impl Fn(&NamedCapture) -> Result<Vec<Cow<'a, str>>, InvalidValueError>,
    ) -> Result<CapturedIds<'a>, InvalidValueError> {
        let mut columns = SmallVec::<IdColumn<'a>, 1>::new();
        let mut count = 1;
        for capture in captures {
            let ids = ids_of(capture)?;
            let mut earlier = captures.iter().zip(&columns);
            let partner =
                earlier.find(|(other, column)| capture.pairs_with(other) && column.ids.len() == ids.len());
            let stride = partner.map_or(count, |(_, column)| column.stride);
            if partner.is_none() {
                count *= ids.len();
            }
            if count > RESOURCES_MAX {
                return Err(InvalidValueError(TOO_MANY_RESOURCES.into()));
            }
            columns.push(IdColumn { ids, stride });
        }
        Ok(CapturedIds { columns, count })
    }

    pub(super) fn combinations(&self) -> impl Iterator<Item = IdCombination<'_>> {
        (0..self.count).map(|index| IdCombination {
            columns: &self.columns,
            index,
        })
    }
}

impl<'i> IdCombination<'i> {
    /// For a template without named captures.
    pub(super) const EMPTY: IdCombination<'static> = IdCombination {
        columns: &[],
        index: 0,
    };

    /// The id of the template's capture with this index.
    pub(super) fn id(self, capture: usize) -> Option<&'i str> {
        let IdColumn { ids, stride } = self.columns.get(capture)?;
        Some(&ids[self.index / stride % ids.len()])
    }
}
