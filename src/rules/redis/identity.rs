//! The tokens that a Redis connection presents: by its name, by its user's name, or by the command `FENCE`.
//! The latest counts.

use std::sync::LazyLock;

use super::{RedisFence, RedisRules};
use crate::base::Token;
use crate::rules::{Sent, TokenPattern};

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
    presented: Vec<Presented>,
    /// The latest text of each carrier, in the order in which they came. New rules may find other tokens in
    /// them.
    texts: Vec<(Carrier, Box<[u8]>)>,
    /// The connection has tried to present another token in this way, and has failed.
    failed: Option<Carrier>,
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

/// A new text for an [`Identity`]. It takes effect when the server has accepted the name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    carrier: Carrier,
    text: Box<[u8]>,
    /// What the text presents for each slot.
    found: Vec<Presented>,
}

impl Change {
    /// Whether the text has a token.
    #[must_use]
    pub fn has_token(&self) -> bool {
        self.found
            .iter()
            .any(|found| matches!(found, Presented::Token(..)))
    }
}

/// The text should have a token, and no rule can read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoToken;

impl Identity {
    /// What the connection presents for the fence with this slot.
    #[must_use]
    pub fn presents(&self, slot: usize) -> Presented {
        match self.failed {
            Some(carrier) => Presented::Malformed(carrier),
            None => self.presented.get(slot).copied().unwrap_or_default(),
        }
    }

    /// The token that a fence of earlier rules finds in the connection's texts.
    pub(super) fn token_for(&self, fence: &RedisFence) -> Option<Token> {
        let mut latest_first = self.texts.iter().rev();
        latest_first
            .find_map(|(carrier, text)| find(*carrier, fence.pattern.as_ref(), text).token(fence.format))
    }

    /// Replaces the tokens by those of a new text.
    pub fn apply(&mut self, change: &Change) {
        self.failed = self.failed.filter(|_| !change.has_token());
        self.texts.retain(|(carrier, _)| *carrier != change.carrier);
        self.texts.push((change.carrier, change.text.clone()));
        self.presented.resize(change.found.len(), Presented::Nothing);
        for (held, found) in self.presented.iter_mut().zip(&change.found) {
            match (*found, *held) {
                // A text without a token only replaces the token of the same carrier.
                (Presented::Nothing, Presented::Token(_, from) | Presented::Malformed(from))
                    if from != change.carrier => {}
                (found, _) => *held = found,
            }
        }
    }

    /// A text was refused. If it has another token than the present one, see [`Identity::fail`].
    pub(crate) fn refuse(&mut self, change: &Change) {
        let is_new = |(slot, found): (usize, &Presented)| match (*found, self.presents(slot)) {
            (Presented::Token(new, _), Presented::Token(held, _)) => new != held,
            (found, _) => found != Presented::Nothing,
        };
        if change.found.iter().enumerate().any(is_new) {
            self.fail(change.carrier);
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
        for (carrier, text) in before.texts {
            // If no new rule can read the text, the connection doesn't present its token any more.
            if let Ok(change) = rules.read_text(carrier, &text) {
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
        let change = self.read_text(carrier, text)?;
        let is_unread = carrier == Carrier::Name && !change.found.is_empty() && !change.has_token();
        match is_unread && Self::is_meant_as_token(text) {
            true => Err(NoToken),
            false => Ok(change),
        }
    }

    /// Whether a text has `fencing-token=`, or something so close that its author can only have meant that.
    pub(crate) fn is_meant_as_token(text: &[u8]) -> bool {
        NEARLY_IN_NAME.take(text.into()) != Sent::Nothing
    }

    fn read_text(&self, carrier: Carrier, text: &[u8]) -> Result<Change, NoToken> {
        let mut found = Vec::new();
        for fence in self.samples().flat_map(|rule| &rule.fences) {
            found.resize(found.len().max(fence.slot + 1), Presented::Nothing);
            found[fence.slot] = match find(carrier, fence.pattern.as_ref(), text) {
                Sent::Nothing => Presented::Nothing,
                Sent::One(text) => match fence.format.parse(&text) {
                    Ok(token) => Presented::Token(token, carrier),
                    Err(_) => Presented::Malformed(carrier),
                },
                Sent::Odd(_) => Presented::Malformed(carrier),
            };
        }
        let change = Change {
            carrier,
            text: text.into(),
            found,
        };
        match change.found.contains(&Presented::Malformed(carrier)) && !change.has_token() {
            true => Err(NoToken),
            false => Ok(change),
        }
    }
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

static NEARLY_IN_NAME: LazyLock<TokenPattern> = LazyLock::new(|| {
    TokenPattern::parse(r"(?i-u)(?:^|[^0-9a-z])(?:fencing|fencegate)[-_.]?token[=:]([0-9a-f])")
        .expect("the pattern is valid")
});
