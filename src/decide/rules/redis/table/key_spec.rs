//! Applies one of the server's [key specifications](https://redis.io/docs/latest/develop/reference/key-specs/) to the words
//! (arguments) of a command, to find the positions of its keys. The command has `count` words, but `words` holds only
//! those that have arrived so far.

use smallvec::SmallVec;

use super::options::is_keyword;
use super::{BeginSearch, FindKeys, KeyAccess, KeyLookup, KeyPositions, KeySpec};

impl KeySpec {
    /// Adds the keys to `keys`. The error is [`KeyLookup::Unclear`] or [`KeyLookup::Later`].
    pub(super) fn find(
        &self,
        words: &[&[u8]],
        count: usize,
        writes: bool,
        keys: &mut KeyPositions,
    ) -> Result<(), KeyLookup> {
        let mut positions = match &self.begin {
            BeginSearch::Index(index) => return self.find_from(*index, words, count, keys),
            BeginSearch::Keyword(keyword, from) => {
                positions_after_keyword(keyword, *from, words, count as i64)
            }
            BeginSearch::Unknown => return Err(KeyLookup::Unclear),
        };
        // The keyword is optional. Without it there are no keys.
        let Some(first) = positions.next().transpose()? else {
            return Ok(());
        };
        if !writes {
            return self.find_from(first, words, count, keys);
        }
        // The specification describes only the keyword's first occurrence, but the command may use a later one. The
        // first occurrence can be a value that looks like the keyword, or an option that is overridden by a repeat.
        let mut positions: SmallVec<i64, 4> = positions.collect::<Result<_, _>>()?;
        positions.insert(0, first);
        if positions.len() == 1 || matches!(self.find, FindKeys::Range { last: 0.., .. }) {
            return positions
                .iter()
                .try_for_each(|at| self.find_from(*at, words, count, keys));
        }
        // These keys can reach to the end of the command, so every later word counts as a key.
        let first = positions.iter().fold(first, |first, at| first.min(*at));
        add_positions((first, i64::MAX, 1), self.access, (words.len(), count), keys)
    }

    /// Adds the keys to `keys`, for a search that begins at the word `first`.
    fn find_from(
        &self,
        first: i64,
        words: &[&[u8]],
        count: usize,
        keys: &mut KeyPositions,
    ) -> Result<(), KeyLookup> {
        let argc = count as i64;
        let range = match self.find {
            FindKeys::Range { last, step, .. } if last >= 0 => (first, first.saturating_add(last), step),
            FindKeys::Range { last, step, limit } => {
                let words = (argc - first) / limit.max(1);
                (first, first + words + last, step)
            }
            FindKeys::Count {
                count_at,
                first: offset,
                step,
            } => {
                let at = first.saturating_add(count_at);
                if at < 1 || at >= argc {
                    return Err(KeyLookup::Unclear);
                }
                let word = words.get(at as usize).ok_or(KeyLookup::Later)?;
                let numkeys = number(word).ok_or(KeyLookup::Unclear)?;
                let first = first.saturating_add(offset);
                let last = first.saturating_add((numkeys - 1).saturating_mul(step));
                if numkeys > 0 && last >= argc {
                    return Err(KeyLookup::Unclear);
                }
                (first, last, step)
            }
            FindKeys::Unknown => return Err(KeyLookup::Unclear),
        };
        add_positions(range, self.access, (words.len(), count), keys)
    }
}

/// Adds every `step`th word from `first` to `last` as a key. The command has `count` words, and `received` have arrived.
pub(super) fn add_positions(
    (first, last, step): (i64, i64, i64),
    access: KeyAccess,
    (received, count): (usize, usize),
    keys: &mut KeyPositions,
) -> Result<(), KeyLookup> {
    if first < 1 || step < 1 {
        return Err(KeyLookup::Unclear);
    }
    let last = last.min(count as i64 - 1);
    // Only the last key must have arrived, and it can stand before `last`. For example, MSET ends with a value.
    if last >= first && last - (last - first) % step >= received as i64 {
        return Err(KeyLookup::Later);
    }
    let positions = (first..=last).step_by(usize::try_from(step).unwrap_or(usize::MAX));
    keys.extend(positions.map(|at| (at as usize, access)));
    Ok(())
}

/// The place after each word that is the keyword, in the order in which Redis searches.
fn positions_after_keyword(
    keyword: &[u8],
    from: i64,
    words: &[&[u8]],
    argc: i64,
) -> impl Iterator<Item = Result<i64, KeyLookup>> {
    let goes_forward = from > 0;
    let (first, last) = match goes_forward {
        true => (from, argc - 2),
        false => (2, argc + from),
    };
    (first..=last).filter_map(move |place| {
        let at = if goes_forward { place } else { first + last - place };
        match words.get(at as usize) {
            Some(word) => is_keyword(word, keyword).then_some(Ok(at + 1)),
            None => Some(Err(KeyLookup::Later)),
        }
    })
}

/// A number of keys, read as Redis does it: without a sign and without leading zeros.
fn number(word: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(word).ok()?;
    let is_plain = text == "0" || text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0');
    is_plain.then(|| text.parse().ok())?
}
