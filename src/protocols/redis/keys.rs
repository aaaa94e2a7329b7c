//! The keys of a command.

use smallvec::SmallVec;

use crate::decide::rules::redis::{Access, Key};

/// The keys of a command, and whether it may change each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Keys {
    /// The keys are the words at these places.
    At(SmallVec<[(usize, Access); 4]>),
    /// The server has told the keys.
    Told(Vec<(Vec<u8>, bool)>),
    /// The server can't tell them.
    Unknown,
}

impl Keys {
    /// Whether no key is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Keys::At(places) => places.is_empty(),
            Keys::Told(keys) => keys.is_empty(),
            Keys::Unknown => true,
        }
    }

    /// Each key of a command with these words. A command that is not a write changes none.
    pub fn of<'w>(&'w self, words: &'w [&'w [u8]], write: bool) -> impl Iterator<Item = Key<'w>> + Clone {
        let (places, told): (&[_], &[_]) = match self {
            Keys::At(places) => (places, &[]),
            Keys::Told(keys) => (&[], keys),
            Keys::Unknown => (&[], &[]),
        };
        let places = places
            .iter()
            .map(|(at, access)| (words[*at], *access == Access::Write));
        let told = told.iter().map(|(name, changes)| (&name[..], *changes));
        places.chain(told).map(move |(name, changes)| Key {
            name,
            write: write && changes,
        })
    }
}
