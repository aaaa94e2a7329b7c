//! Combines the values of a template's named captures. Each combination names one resource.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::capture::NamedCapture;
use super::request::Asked;
use super::select::InvalidValue;
use crate::decide::rules::verdict::{RESOURCES_MAX, TOO_MANY_RESOURCES};

/// The ids that one request has for the named captures of one template.
#[derive(Debug)]
pub(super) struct Ids<'a> {
    columns: SmallVec<[Column<'a>; 1]>,
    count: usize,
}

/// The ids of one capture.
#[derive(Debug)]
struct Column<'a> {
    ids: Vec<Cow<'a, str>>,
    /// After how many combinations the next id follows.
    stride: usize,
}

/// One id for each named capture of a template.
#[derive(Clone, Copy, Debug)]
pub(super) struct Combination<'i> {
    columns: &'i [Column<'i>],
    index: usize,
}

impl<'a> Ids<'a> {
    /// A write needs a value for each capture. A read that lacks one has no combination.
    pub(super) fn of(captures: &[NamedCapture], asked: &Asked<'a>) -> Result<Ids<'a>, InvalidValue> {
        Ids::combine(captures, |capture| match capture.ids(asked)? {
            ids if ids.is_empty() && asked.write => Err(capture.lack(asked)),
            ids => Ok(ids),
        })
    }

    /// The same without the values that are no ids. It fails only for too many combinations.
    pub(super) fn valid(captures: &[NamedCapture], asked: &Asked<'a>) -> Result<Ids<'a>, InvalidValue> {
        let ids_of = |capture: &NamedCapture| {
            capture
                .sources
                .iter()
                .flat_map(|source| capture.valid_ids(source, asked))
                .collect()
        };
        Ids::combine(captures, |capture| Ok(ids_of(capture)))
    }

    fn combine(
        captures: &[NamedCapture],
        ids_of: impl Fn(&NamedCapture) -> Result<Vec<Cow<'a, str>>, InvalidValue>,
    ) -> Result<Ids<'a>, InvalidValue> {
        let mut columns = SmallVec::<[Column<'a>; 1]>::new();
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
                return Err(InvalidValue(TOO_MANY_RESOURCES.into()));
            }
            columns.push(Column { ids, stride });
        }
        Ok(Ids { columns, count })
    }

    pub(super) fn combinations(&self) -> impl Iterator<Item = Combination<'_>> {
        (0..self.count).map(|index| Combination {
            columns: &self.columns,
            index,
        })
    }
}

impl<'i> Combination<'i> {
    /// For a template without named captures.
    pub(super) const EMPTY: Combination<'static> = Combination {
        columns: &[],
        index: 0,
    };

    /// The id of the template's capture with this index.
    pub(super) fn id(self, capture: usize) -> Option<&'i str> {
        let Column { ids, stride } = self.columns.get(capture)?;
        Some(&ids[self.index / stride % ids.len()])
    }
}
