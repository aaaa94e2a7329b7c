//! Tracks the tokens of one Redis connection. A Redis command has no header for a token, so the connection presents
//! it beforehand, through a *carrier*: its client name, its user name, or the command `FENCE`. The latest token counts.
//!
//! The same text can also have *labels*: the name of the token's lock, a list of tokens for several locks, and the
//! holder's name. They are replaced together with the token.

use std::sync::{Arc, LazyLock};

use super::{RedisFence, RedisRules};
use crate::base::{Token, TokenLabels};
use crate::decide::rules::{ClientLocks, RawToken, TokenPattern};

/// Where a connection presents a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisTokenCarrier {
    /// The client's name, as in `CLIENT SETNAME`.
    Name,
    /// The user's name, as in `AUTH`. It only counts for rules with a pattern.
    User,
    /// `FENCE`, a command that fencegate answers itself.
    Fence,
}

/// The tokens of a connection. A rule's *fence* names a resource and says how its token is read. Fences can differ in
/// pattern and format, and so find different tokens in the same text. So there is one *slot* for each way to read it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionTokens {
    slots: Vec<TokenSlot>,
    /// The latest text of each carrier, in the order in which they came. New rules may find other tokens in
    /// them.
    texts: Vec<CarrierText>,
    /// The carrier of a refused token. While this is set, every slot counts as malformed.
    refused_carrier: Option<RedisTokenCarrier>,
    /// If these tokens belong to one transaction: the connection's own tokens, which count again after it.
    connection_tokens: Option<Box<ConnectionTokens>>,
}

/// A text that has arrived through a carrier.
#[derive(Clone, PartialEq, Eq, Debug)]
struct CarrierText {
    carrier: RedisTokenCarrier,
    bytes: Box<[u8]>,
    labels: Option<Arc<TokenLabels>>,
}

/// What a connection has for the fences of one slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct TokenSlot {
    presented: PresentedToken,
    /// The labels that came with the token. A list of tokens for several locks can also come without a single token.
    labels: Option<Arc<TokenLabels>>,
    /// The carrier that has filled the slot; `None` if the slot is empty.
    from: Option<RedisTokenCarrier>,
}

/// What a connection presents for a fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum PresentedToken {
    /// No token.
    #[default]
    Nothing,
    /// This token.
    Token(Token, RedisTokenCarrier),
    /// A text that should be a token, and that this fence can't read.
    Malformed(RedisTokenCarrier),
}

impl PresentedToken {
    pub(super) fn token(self) -> Option<Token> {
        match self {
            PresentedToken::Token(token, _) => Some(token),
            PresentedToken::Nothing | PresentedToken::Malformed(_) => None,
        }
    }
}

/// A new text for [`ConnectionTokens`], already parsed. A new name takes effect when the server has accepted it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenChange {
    text: CarrierText,
    /// What the text presents for each slot.
    found: Vec<PresentedToken>,
}

impl TokenChange {
    /// Whether the text has a token, or a list of them.
    #[must_use]
    pub(crate) fn has_token(&self) -> bool {
        self.has_list() || self.found.iter().any(|found| found.token().is_some())
    }

    fn has_list(&self) -> bool {
        self.text.labels().tokens.is_some()
    }
}

impl CarrierText {
    fn labels(&self) -> &TokenLabels {
        self.labels.as_deref().unwrap_or(TokenLabels::NONE)
    }
}

/// The text should have a token, and no rule can read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoTokenError;

/// Why a text is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenTextError {
    /// See [`NoTokenError`].
    Token,
    /// The lock's name or the list of tokens is malformed in this way.
    Locks(&'static str),
}

impl ConnectionTokens {
    /// What the connection presents for the fence with this slot.
    #[must_use]
    pub(crate) fn presents(&self, slot: usize) -> PresentedToken {
        self.with_labels(slot).0
    }

    /// Like [`ConnectionTokens::presents`], with the labels that came with the token.
    #[inline]
    pub(super) fn with_labels(&self, slot: usize) -> (PresentedToken, &TokenLabels) {
        match (self.refused_carrier, self.slots.get(slot)) {
            (Some(carrier), _) => (PresentedToken::Malformed(carrier), TokenLabels::NONE),
            (None, Some(slot)) => (
                slot.presented,
                slot.labels.as_deref().unwrap_or(TokenLabels::NONE),
            ),
            (None, None) => (PresentedToken::Nothing, TokenLabels::NONE),
        }
    }

    fn labels(&self) -> impl Iterator<Item = &TokenLabels> {
        self.slots.iter().filter_map(|slot| slot.labels.as_deref())
    }

    /// Whether the connection has a token for any fence, or a list of them.
    pub(crate) fn carries_token(&self) -> bool {
        self.slots
            .iter()
            .any(|slot| slot.presented != PresentedToken::Nothing)
            || self.labels().any(|labels| labels.tokens.is_some())
    }

    /// Whether both connections present the same tokens, through whichever carrier.
    pub(crate) fn has_same_tokens_as(&self, other: &ConnectionTokens) -> bool {
        (0..self.slots.len().max(other.slots.len())).all(|slot| {
            let [own, others] = [self, other].map(|identity| {
                let (presented, labels) = identity.with_labels(slot);
                (presented.token(), &labels.lock, &labels.tokens)
            });
            own == others
        })
    }

    /// Whether one of the tokens names its lock.
    pub(crate) fn names_a_lock(&self) -> bool {
        self.labels().any(TokenLabels::names_a_lock)
    }

    /// The lock that came with a token.
    pub(crate) fn lock(&self) -> Option<&[u8]> {
        self.labels().find_map(|labels| labels.lock.as_deref())
    }

    /// The holder that came with a token, or else the holder in the connection's client name.
    pub(crate) fn holder(&self) -> Option<&[u8]> {
        let texts = &self.connection_tokens.as_deref().unwrap_or(self).texts;
        let name = texts
            .iter()
            .filter(|text| text.carrier == RedisTokenCarrier::Name);
        let mut all = self.labels().chain(name.map(CarrierText::labels));
        all.find_map(|labels| labels.holder.as_deref())
    }

    /// The token that a fence of earlier rules finds in the connection's texts.
    pub(super) fn token_for(&self, fence: &RedisFence) -> Option<Token> {
        let mut latest_first = self.texts.iter().rev();
        latest_first
            .find_map(|text| find(text.carrier, fence.pattern.as_ref(), &text.bytes).token(fence.format))
    }

    /// Replaces the tokens by those of a new text.
    pub fn apply(&mut self, change: &TokenChange) {
        let carrier = change.text.carrier;
        let labels = self.labels_after(change);
        self.refused_carrier = self.refused_carrier.filter(|_| !change.has_token());
        self.slots.resize(change.found.len(), TokenSlot::default());
        for (held, found) in self.slots.iter_mut().zip(&change.found) {
            if *found != PresentedToken::Nothing || change.has_list() {
                *held = TokenSlot {
                    presented: *found,
                    labels: labels.clone(),
                    from: Some(carrier),
                };
            } else if held.from == Some(carrier) {
                // A text without a token only replaces the token of the same carrier.
                *held = TokenSlot::default();
            }
        }
        self.texts.retain(|text| text.carrier != carrier);
        self.texts.push(CarrierText {
            labels,
            ..change.text.clone()
        });
    }

    /// Puts the tokens of a text in the place of the connection's, until [`ConnectionTokens::end_transaction`].
    pub(super) fn apply_for_transaction(&mut self, change: &TokenChange) {
        let connection_tokens = std::mem::take(self);
        self.apply(change);
        self.connection_tokens = Some(Box::new(connection_tokens));
    }

    /// Whether the tokens were presented for the open transaction only.
    #[inline]
    pub(crate) fn is_of_transaction(&self) -> bool {
        self.connection_tokens.is_some()
    }

    /// Forgets the tokens of a transaction.
    pub(crate) fn end_transaction(&mut self) {
        if let Some(connection_tokens) = self.connection_tokens.take() {
            *self = *connection_tokens;
        }
    }

    /// Whether the new text only repeats the current token and its locks.
    pub(super) fn is_repeated_by(&self, change: &TokenChange) -> bool {
        let new = change.text.labels();
        let is_known = |held: &TokenLabels| (&held.lock, &held.tokens) == (&new.lock, &new.tokens);
        !self.has_other_token(change) && (!new.names_a_lock() || self.labels().any(is_known))
    }

    /// The labels that apply after this change. A text that only repeats the current token keeps that token's labels,
    /// because a job under the command `fencegate hold` may send the same token again, without the labels.
    fn labels_after(&self, change: &TokenChange) -> Option<Arc<TokenLabels>> {
        if change.text.labels.is_some() || self.has_other_token(change) {
            return change.text.labels.clone();
        }
        let mut slots = self.slots.iter().zip(&change.found);
        let (held, _) = slots.find(|(_, found)| **found != PresentedToken::Nothing)?;
        held.labels.clone()
    }

    fn has_other_token(&self, change: &TokenChange) -> bool {
        let is_new = |(slot, found): (usize, &PresentedToken)| match (*found, self.presents(slot)) {
            (PresentedToken::Token(new, _), PresentedToken::Token(held, _)) => new != held,
            (found, _) => found != PresentedToken::Nothing,
        };
        change.found.iter().enumerate().any(is_new)
    }

    /// Records that a text was refused. If its token or its lock differs from the connection's current ones, the
    /// connection's commands are refused from here on (see [`ConnectionTokens::fail`]).
    pub(crate) fn refuse(&mut self, change: &TokenChange) {
        // The refusal aborts an open transaction, so the failure must be recorded for the connection itself.
        self.end_transaction();
        if !self.is_repeated_by(change) {
            self.fail(change.text.carrier);
        }
    }

    /// Records that a token was refused. The client may not notice, because libraries ignore errors when they set a
    /// name. So its commands are refused until it presents another token. Otherwise they would pass under the older
    /// token, or without a fence.
    pub(crate) fn fail(&mut self, carrier: RedisTokenCarrier) {
        self.clear();
        self.refused_carrier = Some(carrier);
    }

    /// Forgets all tokens.
    pub(crate) fn clear(&mut self) {
        *self = ConnectionTokens::default();
    }

    /// Reads the texts of the connection again, for new rules.
    pub(crate) fn read_again(&mut self, rules: &RedisRules) {
        let before = std::mem::take(self);
        for text in before.texts {
            // If no new rule can read the text, the connection doesn't present its token any more.
            if let Ok(change) = rules.read_text(text) {
                self.apply(&change);
            }
        }
        self.refused_carrier = before.refused_carrier;
    }
}

impl RedisRules {
    /// Reads the tokens in a text of a connection.
    ///
    /// # Errors
    /// [`NoTokenError`] if the text should have a token, and no rule can read it.
    pub fn read_token(&self, carrier: RedisTokenCarrier, text: &[u8]) -> Result<TokenChange, NoTokenError> {
        self.read_presented(carrier, text).map_err(|_| NoTokenError)
    }

    /// [`RedisRules::read_token`], with the reason for an error.
    pub(crate) fn read_presented(
        &self,
        carrier: RedisTokenCarrier,
        text: &[u8],
    ) -> Result<TokenChange, TokenTextError> {
        let labels = match carrier {
            RedisTokenCarrier::Name => labels_in(text).map_err(TokenTextError::Locks)?,
            RedisTokenCarrier::User | RedisTokenCarrier::Fence => TokenLabels::default(),
        };
        self.read_labelled(carrier, text, labels)
    }

    /// [`RedisRules::read_presented`] for a text whose labels are known.
    pub(crate) fn read_labelled(
        &self,
        carrier: RedisTokenCarrier,
        text: &[u8],
        mut labels: TokenLabels,
    ) -> Result<TokenChange, TokenTextError> {
        ClientLocks::of(&labels, &self.listener.guards)
            .check()
            .map_err(TokenTextError::Locks)?;
        labels.holder = labels
            .holder
            .map(|holder| holder[..holder.len().min(HOLDER_BYTES_MAX)].into());
        let change = self.read_text(CarrierText {
            carrier,
            bytes: text.into(),
            labels: (labels != *TokenLabels::NONE).then(|| Arc::new(labels)),
        })?;
        let is_unread = carrier == RedisTokenCarrier::Name && !change.found.is_empty() && !change.has_token();
        match is_unread && (Self::is_meant_as_token(text) || change.text.labels().names_a_lock()) {
            true => Err(TokenTextError::Token),
            false => Ok(change),
        }
    }

    /// Whether a text has `fencing-token=`, or a near variant such as `fencegate_token:`.
    pub(crate) fn is_meant_as_token(text: &[u8]) -> bool {
        TOKEN_VARIANT_IN_NAME.find_in(text.into()) != RawToken::Nothing
    }

    fn read_text(&self, text: CarrierText) -> Result<TokenChange, TokenTextError> {
        let carrier = text.carrier;
        let locks = ClientLocks::of(text.labels(), &self.listener.guards);
        let mut found = Vec::new();
        for fence in self.samples().flat_map(|rule| &rule.fences) {
            found.resize(found.len().max(fence.slot + 1), PresentedToken::Nothing);
            let sent = find(carrier, fence.pattern.as_ref(), &text.bytes);
            found[fence.slot] = match locks.default_token(&sent, fence.format) {
                Ok(None) => PresentedToken::Nothing,
                Ok(Some(token)) => PresentedToken::Token(token, carrier),
                Err(_) => PresentedToken::Malformed(carrier),
            };
        }
        let has_token = found.iter().any(|found| found.token().is_some());
        match found.contains(&PresentedToken::Malformed(carrier)) && !has_token {
            true => Err(TokenTextError::Token),
            false => Ok(TokenChange { text, found }),
        }
    }
}

/// The labels in a client's name.
fn labels_in(name: &[u8]) -> Result<TokenLabels, &'static str> {
    let [lock, tokens, holder] = LABELS
        .each_ref()
        .map(|pattern| match pattern.find_in(name.into()) {
            RawToken::Nothing => Ok(None),
            RawToken::One(value) => Ok(Some(value.into())),
            RawToken::Odd(_) => Err("the name has fencing-lock or fencing-tokens twice"),
        });
    Ok(TokenLabels {
        lock: lock?,
        tokens: tokens?,
        holder: holder.unwrap_or_default(),
    })
}

/// Finds the token in a carrier's text. `pattern` is the fence's own pattern, if it has one.
fn find<'a>(carrier: RedisTokenCarrier, pattern: Option<&TokenPattern>, text: &'a [u8]) -> RawToken<'a> {
    match (carrier, pattern) {
        (RedisTokenCarrier::Fence, _) => RawToken::One(text.into()),
        (RedisTokenCarrier::Name | RedisTokenCarrier::User, Some(pattern)) => pattern.find_in(text.into()),
        (RedisTokenCarrier::Name, None) => TOKEN_IN_NAME.find_in(text.into()),
        (RedisTokenCarrier::User, None) => RawToken::Nothing,
    }
}

/// `fencing-token=34` in a client's name, alone or beside other text.
static TOKEN_IN_NAME: LazyLock<TokenPattern> = LazyLock::new(|| {
    TokenPattern::parse(r"(?-u)(?:^|[^0-9A-Za-z])fencing-token=([^ ,;/|&]*)").expect("the pattern is valid")
});

/// The patterns for the lock, the list of tokens and the holder in a client's name. A lock's name may contain slashes,
/// and the other two may also contain commas.
static LABELS: LazyLock<[TokenPattern; 3]> = LazyLock::new(|| {
    ["lock=([^ ,;|&]*)", "tokens=([^ ;|&]*)", "holder=([^ ;|&]*)"].map(|end| {
        TokenPattern::parse(&format!("(?-u)(?:^|[^0-9A-Za-z])fencing-{end}")).expect("the pattern is valid")
    })
});

/// A holder's name is cut here. No message shows more of it, even if each byte is percent-encoded.
const HOLDER_BYTES_MAX: usize = 1024;

static TOKEN_VARIANT_IN_NAME: LazyLock<TokenPattern> = LazyLock::new(|| {
    TokenPattern::parse(r"(?i-u)(?:^|[^0-9a-z])(?:fencing|fencegate)[-_.]?token(?:[=:]([0-9a-f])|s=)")
        .expect("the pattern is valid")
});
