//! Parses the optional labels that a client sends beside its token: `LOCK name`, `TOKENS list` and `HOLDER text`.
//! Protocols without named header fields carry them as such pairs of a keyword and a value.

/// The labels as the client sent them. The values are still percent-encoded, and are not checked.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct TokenLabels {
    /// The name of the token's lock.
    pub(crate) lock: Option<Box<[u8]>>,
    /// The tokens of several locks.
    pub(crate) tokens: Option<Box<[u8]>>,
    /// The client's own description of itself.
    pub(crate) holder: Option<Box<[u8]>>,
}

impl TokenLabels {
    pub(crate) const NONE: &'static TokenLabels = &TokenLabels {
        lock: None,
        tokens: None,
        holder: None,
    };

    /// Reads pairs of a keyword and its value. `None` if a keyword is unknown, comes twice, or has no value.
    pub(crate) fn read<'w>(mut words: impl Iterator<Item = &'w [u8]>) -> Option<TokenLabels> {
        let mut labels = TokenLabels::default();
        while let Some(keyword) = words.next() {
            let slot = match keyword {
                _ if keyword.eq_ignore_ascii_case(b"lock") => &mut labels.lock,
                _ if keyword.eq_ignore_ascii_case(b"tokens") => &mut labels.tokens,
                _ if keyword.eq_ignore_ascii_case(b"holder") => &mut labels.holder,
                _ => return None,
            };
            if slot.replace(words.next()?.into()).is_some() {
                return None;
            }
        }
        Some(labels)
    }

    /// Whether the client names a lock, alone or in a list.
    pub(crate) fn names_a_lock(&self) -> bool {
        self.lock.is_some() || self.tokens.is_some()
    }
}
