//! The tokens that a Redis connection presents: by its name, by its user's name, or by the command `FENCE`.
//! The latest counts. The name of a token's lock and a list of tokens come in the same text as the token, and go
//! with it.

use std::sync::{Arc, LazyLock};

use super::{RedisFence, RedisRules};
use crate::base::{Labels, Token};
use crate::decide::rules::{Locks, Sent, TokenPattern};

/// Where a connection presents a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Carrier {
    /// The client's name, as in `CLIENT SETNAME`.
    Name,
    /// The user's name, as in `AUTH`. It only counts for rules with a pattern.
    User,
    /// `FENCE`, a command that fencegate answers itself.
    Fence,
}

/// The tokens of a connection. There is one for each slot of the rules, because each fence can read the same
/// text in its own way.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Identity {
    slots: Vec<Slot>,
    /// The latest text of each carrier, in the order in which they came. New rules may find other tokens in
    /// them.
    texts: Vec<Text>,
    /// The connection has tried to present another token in this way, and has failed.
    failed: Option<Carrier>,
    /// If these are the tokens of one transaction: those of the connection, which count again after it.
    of_connection: Option<Box<Identity>>,
}

/// What a carrier has brought.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Text {
    carrier: Carrier,
    bytes: Box<[u8]>,
    labels: Option<Arc<Labels>>,
}

/// What a connection has for the fences of one slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Slot {
    presented: Presented,
    /// The labels that came with the token. A list can also come without one.
    labels: Option<Arc<Labels>>,
    /// `None` if the slot is empty.
    from: Option<Carrier>,
}

/// What a connection presents for a fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Presented {
    /// No token.
    #[default]
    Nothing,
    /// This token.
    Token(Token, Carrier),
    /// A text that should be a token, and that this fence can't read.
    Malformed(Carrier),
}

impl Presented {
    pub(super) fn token(self) -> Option<Token> {
        match self {
            Presented::Token(token, _) => Some(token),
            Presented::Nothing | Presented::Malformed(_) => None,
        }
    }
}

/// A new text for an [`Identity`]. It takes effect when the server has accepted the name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    text: Text,
    /// What the text presents for each slot.
    found: Vec<Presented>,
}

impl Change {
    /// Whether the text has a token, or a list of them.
    #[must_use]
    pub fn has_token(&self) -> bool {
        self.has_list() || self.found.iter().any(|found| found.token().is_some())
    }

    fn has_list(&self) -> bool {
        self.text.labels().tokens.is_some()
    }
}

impl Text {
    fn labels(&self) -> &Labels {
        self.labels.as_deref().unwrap_or(Labels::NONE)
    }
}

/// The text should have a token, and no rule can read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoToken;

/// Why a text is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unread {
    /// See [`NoToken`].
    Token,
    /// The lock's name or the list of tokens is malformed in this way.
    Locks(&'static str),
}

impl Identity {
    /// What the connection presents for the fence with this slot.
    #[must_use]
    pub fn presents(&self, slot: usize) -> Presented {
        self.with_labels(slot).0
    }

    /// [`Identity::presents`], and what came with it.
    #[inline]
    pub(super) fn with_labels(&self, slot: usize) -> (Presented, &Labels) {
        match (self.failed, self.slots.get(slot)) {
            (Some(carrier), _) => (Presented::Malformed(carrier), Labels::NONE),
            (None, Some(slot)) => (slot.presented, slot.labels.as_deref().unwrap_or(Labels::NONE)),
            (None, None) => (Presented::Nothing, Labels::NONE),
        }
    }

    fn labels(&self) -> impl Iterator<Item = &Labels> {
        self.slots.iter().filter_map(|slot| slot.labels.as_deref())
    }

    /// Whether the connection has a token for any fence, or a list of them.
    pub(crate) fn carries_token(&self) -> bool {
        self.slots.iter().any(|slot| slot.presented != Presented::Nothing)
            || self.labels().any(|labels| labels.tokens.is_some())
    }

    /// Whether both present the same tokens, in whichever way.
    pub(crate) fn has_tokens_of(&self, other: &Identity) -> bool {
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
        self.labels().any(Labels::name_a_lock)
    }

    /// The lock that came with a token.
    pub(crate) fn lock(&self) -> Option<&[u8]> {
        self.labels().find_map(|labels| labels.lock.as_deref())
    }

    /// The holder that came with a token, or else the one in the connection's name.
    pub(crate) fn holder(&self) -> Option<&[u8]> {
        let texts = &self.of_connection.as_deref().unwrap_or(self).texts;
        let name = texts.iter().filter(|text| text.carrier == Carrier::Name);
        let mut all = self.labels().chain(name.map(Text::labels));
        all.find_map(|labels| labels.holder.as_deref())
    }

    /// The token that a fence of earlier rules finds in the connection's texts.
    pub(super) fn token_for(&self, fence: &RedisFence) -> Option<Token> {
        let mut latest_first = self.texts.iter().rev();
        latest_first
            .find_map(|text| find(text.carrier, fence.pattern.as_ref(), &text.bytes).token(fence.format))
    }

    /// Replaces the tokens by those of a new text.
    pub fn apply(&mut self, change: &Change) {
        let (carrier, labels) = (change.text.carrier, self.labels_after(change));
        self.failed = self.failed.filter(|_| !change.has_token());
        self.slots.resize(change.found.len(), Slot::default());
        for (held, found) in self.slots.iter_mut().zip(&change.found) {
            if *found != Presented::Nothing || change.has_list() {
                *held = Slot {
                    presented: *found,
                    labels: labels.clone(),
                    from: Some(carrier),
                };
            } else if held.from == Some(carrier) {
                // A text without a token only replaces the token of the same carrier.
                *held = Slot::default();
            }
        }
        self.texts.retain(|text| text.carrier != carrier);
        self.texts.push(Text {
            labels,
            ..change.text.clone()
        });
    }

    /// Puts the tokens of a text in the place of the connection's, until [`Identity::end_transaction`].
    pub(super) fn apply_for_transaction(&mut self, change: &Change) {
        let of_connection = std::mem::take(self);
        self.apply(change);
        self.of_connection = Some(Box::new(of_connection));
    }

    /// Whether the tokens were presented for the open transaction only.
    #[inline]
    pub(crate) fn is_of_transaction(&self) -> bool {
        self.of_connection.is_some()
    }

    /// Forgets the tokens of a transaction.
    pub(crate) fn end_transaction(&mut self) {
        if let Some(of_connection) = self.of_connection.take() {
            *self = *of_connection;
        }
    }

    /// Whether a text presents nothing new.
    pub(super) fn is_repeated_by(&self, change: &Change) -> bool {
        let new = change.text.labels();
        let is_known = |held: &Labels| (&held.lock, &held.tokens) == (&new.lock, &new.tokens);
        !self.has_other_token(change) && (!new.name_a_lock() || self.labels().any(is_known))
    }

    /// The labels of a text. One that only repeats the present token keeps that token's labels: a job under
    /// `hold` may send its number too.
    fn labels_after(&self, change: &Change) -> Option<Arc<Labels>> {
        if change.text.labels.is_some() || self.has_other_token(change) {
            return change.text.labels.clone();
        }
        let mut slots = self.slots.iter().zip(&change.found);
        let (held, _) = slots.find(|(_, found)| **found != Presented::Nothing)?;
        held.labels.clone()
    }

    fn has_other_token(&self, change: &Change) -> bool {
        let is_new = |(slot, found): (usize, &Presented)| match (*found, self.presents(slot)) {
            (Presented::Token(new, _), Presented::Token(held, _)) => new != held,
            (found, _) => found != Presented::Nothing,
        };
        change.found.iter().enumerate().any(is_new)
    }

    /// A text was refused. If it has another token or lock than the present one, see [`Identity::fail`].
    pub(crate) fn refuse(&mut self, change: &Change) {
        // The text was meant for the connection, and a transaction is aborted by the refusal.
        self.end_transaction();
        if !self.is_repeated_by(change) {
            self.fail(change.text.carrier);
        }
    }

    /// A token was refused, and the client may not notice: libraries ignore errors for names. Its commands are
    /// refused until it presents another token. Otherwise they would pass under the older token, or unfenced.
    pub(crate) fn fail(&mut self, carrier: Carrier) {
        self.clear();
        self.failed = Some(carrier);
    }

    /// Forgets all tokens.
    pub fn clear(&mut self) {
        *self = Identity::default();
    }

    /// Reads the texts of the connection again, for new rules.
    pub fn read_again(&mut self, rules: &RedisRules) {
        let before = std::mem::take(self);
        for text in before.texts {
            // If no new rule can read the text, the connection doesn't present its token any more.
            if let Ok(change) = rules.read_text(text) {
                self.apply(&change);
            }
        }
        self.failed = before.failed;
    }
}

impl RedisRules {
    /// Reads the tokens in a text of a connection.
    ///
    /// # Errors
    /// [`NoToken`] if the text should have a token, and no rule can read it.
    pub fn read_token(&self, carrier: Carrier, text: &[u8]) -> Result<Change, NoToken> {
        self.read_presented(carrier, text).map_err(|_| NoToken)
    }

    /// [`RedisRules::read_token`], with the reason for an error.
    pub(crate) fn read_presented(&self, carrier: Carrier, text: &[u8]) -> Result<Change, Unread> {
        let labels = match carrier {
            Carrier::Name => labels_in(text).map_err(Unread::Locks)?,
            Carrier::User | Carrier::Fence => Labels::default(),
        };
        self.read_labelled(carrier, text, labels)
    }

    /// [`RedisRules::read_presented`] for a text whose labels are known.
    pub(crate) fn read_labelled(
        &self,
        carrier: Carrier,
        text: &[u8],
        mut labels: Labels,
    ) -> Result<Change, Unread> {
        Locks::of(&labels, &self.former.guards)
            .check()
            .map_err(Unread::Locks)?;
        labels.holder = labels
            .holder
            .map(|holder| holder[..holder.len().min(HOLDER_BYTES_MAX)].into());
        let change = self.read_text(Text {
            carrier,
            bytes: text.into(),
            labels: (labels != *Labels::NONE).then(|| Arc::new(labels)),
        })?;
        let is_unread = carrier == Carrier::Name && !change.found.is_empty() && !change.has_token();
        match is_unread && (Self::is_meant_as_token(text) || change.text.labels().name_a_lock()) {
            true => Err(Unread::Token),
            false => Ok(change),
        }
    }

    /// Whether a text has `fencing-token=`, or something so close that its author can only have meant that.
    pub(crate) fn is_meant_as_token(text: &[u8]) -> bool {
        NEARLY_IN_NAME.take(text.into()) != Sent::Nothing
    }

    fn read_text(&self, text: Text) -> Result<Change, Unread> {
        let (carrier, locks) = (text.carrier, Locks::of(text.labels(), &self.former.guards));
        let mut found = Vec::new();
        for fence in self.samples().flat_map(|rule| &rule.fences) {
            found.resize(found.len().max(fence.slot + 1), Presented::Nothing);
            let sent = find(carrier, fence.pattern.as_ref(), &text.bytes);
            found[fence.slot] = match locks.usual(&sent, fence.format) {
                Ok(None) => Presented::Nothing,
                Ok(Some(token)) => Presented::Token(token, carrier),
                Err(_) => Presented::Malformed(carrier),
            };
        }
        let has_token = found.iter().any(|found| found.token().is_some());
        match found.contains(&Presented::Malformed(carrier)) && !has_token {
            true => Err(Unread::Token),
            false => Ok(Change { text, found }),
        }
    }
}

/// The labels in a client's name.
fn labels_in(name: &[u8]) -> Result<Labels, &'static str> {
    let [lock, tokens, holder] = LABELS.each_ref().map(|pattern| match pattern.take(name.into()) {
        Sent::Nothing => Ok(None),
        Sent::One(value) => Ok(Some(value.into())),
        Sent::Odd(_) => Err("the name has fencing-lock or fencing-tokens twice"),
    });
    Ok(Labels {
        lock: lock?,
        tokens: tokens?,
        holder: holder.unwrap_or_default(),
    })
}

fn find<'a>(carrier: Carrier, pattern: Option<&TokenPattern>, text: &'a [u8]) -> Sent<'a> {
    match (carrier, pattern) {
        (Carrier::Fence, _) => Sent::One(text.into()),
        (Carrier::Name | Carrier::User, Some(pattern)) => pattern.take(text.into()),
        (Carrier::Name, None) => IN_NAME.take(text.into()),
        (Carrier::User, None) => Sent::Nothing,
    }
}

/// `fencing-token=34` in a client's name, alone or beside other text.
static IN_NAME: LazyLock<TokenPattern> = LazyLock::new(|| {
    TokenPattern::parse(r"(?-u)(?:^|[^0-9A-Za-z])fencing-token=([^ ,;/|&]*)").expect("the pattern is valid")
});

/// The lock, the list and the holder in a client's name. A lock's name has slashes, and the others have commas too.
static LABELS: LazyLock<[TokenPattern; 3]> = LazyLock::new(|| {
    ["lock=([^ ,;|&]*)", "tokens=([^ ;|&]*)", "holder=([^ ;|&]*)"].map(|end| {
        TokenPattern::parse(&format!("(?-u)(?:^|[^0-9A-Za-z])fencing-{end}")).expect("the pattern is valid")
    })
});

/// No more of a holder is ever shown, even if each byte is encoded.
const HOLDER_BYTES_MAX: usize = 1024;

static NEARLY_IN_NAME: LazyLock<TokenPattern> = LazyLock::new(|| {
    TokenPattern::parse(r"(?i-u)(?:^|[^0-9a-z])(?:fencing|fencegate)[-_.]?token(?:[=:]([0-9a-f])|s=)")
        .expect("the pattern is valid")
});
