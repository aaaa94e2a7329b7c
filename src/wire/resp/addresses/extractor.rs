//! Filters a stream of Redis replies for the values that may contain server addresses: redirects, and replies to
//! commands such as `CLUSTER NODES`. Such a value is buffered until it is complete, so that its addresses can be
//! rewritten to lead through a gate. All other bytes pass on as they arrive.

use super::{AddressListing, is_redirect};
use crate::wire::resp::{ReplyParser, RespError};

/// Follows the replies of one connection. It has to see the replies to `MULTI` and to all queued commands.
#[derive(Debug, Default)]
pub(crate) struct AddressExtractor {
    held: Option<BufferedValue>,
    /// How many commands the server has queued.
    queued: usize,
    /// The queued commands that list servers, each with its index in the reply to `EXEC`.
    queued_listings: Vec<(usize, AddressListing)>,
    /// The index of the next element, while the array of `EXEC` is read.
    element: Option<usize>,
}

/// A value that may have addresses, and has not arrived completely.
#[derive(Debug)]
struct BufferedValue {
    listing: AddressListing,
    /// Its nesting depth in the reply.
    depth: usize,
    bytes: Vec<u8>,
}

/// The command to which a reply belongs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AwaitedReply {
    Listing(AddressListing),
    Multi,
    Exec,
    /// Any other command, or none.
    Other,
}

/// A part of a reply.
#[derive(Debug)]
pub(crate) enum ReplyPiece<'b> {
    /// Bytes without an address.
    Plain(&'b [u8]),
    /// A whole value that may have addresses.
    Listing(AddressListing, Vec<u8>),
}

/// This many bytes show whether an error is a redirect.
const ERROR_START_BYTES: usize = 64;
/// The largest buffered value. A cluster in which each slot is a range of its own needs about half of this.
const BUFFERED_BYTES_MAX: usize = 16 * 1024 * 1024;

impl AddressExtractor {
    /// Like [`ReplyParser::read`], and calls `give` with each piece of the reply, in order.
    ///
    /// # Errors
    /// The reply is malformed, or a value that may have addresses is too large.
    pub(crate) fn read(
        &mut self,
        parser: &mut ReplyParser,
        bytes: &[u8],
        awaited: AwaitedReply,
        mut give: impl FnMut(ReplyPiece<'_>),
    ) -> Result<(usize, bool), RespError> {
        let mut given = 0;
        let (taken, ended) = parser.read_values(bytes, |at, depth| {
            let is_holding = match &self.held {
                Some(held) if depth > held.depth => return,
                held => held.is_some(),
            };
            let listing = self.listing_of(bytes[at], depth, awaited);
            if is_holding || listing.is_some() {
                self.pass(&bytes[given..at], true, &mut give);
                given = at;
                self.held = listing.map(|listing| BufferedValue {
                    listing,
                    depth,
                    bytes: Vec::new(),
                });
            }
        })?;
        self.pass(&bytes[given..taken], ended, &mut give);
        if self
            .held
            .as_ref()
            .is_some_and(|held| held.bytes.len() > BUFFERED_BYTES_MAX)
        {
            return Err(RespError::Reply);
        }
        if ended {
            self.follow_transaction(parser, awaited);
        }
        Ok((taken, ended))
    }

    /// The kind of addresses that a value may have, given its type byte and its depth.
    #[inline]
    fn listing_of(&mut self, kind: u8, depth: usize, awaited: AwaitedReply) -> Option<AddressListing> {
        let listing = match (depth, awaited, &mut self.element) {
            (0, AwaitedReply::Listing(listing), element) => {
                *element = None;
                Some(listing)
            }
            (0, _, element) => {
                *element = (awaited == AwaitedReply::Exec && kind == b'*').then_some(0);
                None
            }
            // Pushes and attributes are no elements.
            (1, _, Some(next)) if !matches!(kind, b'>' | b'|') => {
                let found = self.queued_listings.binary_search_by_key(next, |(at, _)| *at);
                *next += 1;
                found.ok().map(|found| self.queued_listings[found].1)
            }
            _ => None,
        };
        match kind {
            b'-' | b'!' => Some(AddressListing::Redirect),
            b'+' | b'>' | b'|' => None,
            _ => listing,
        }
    }

    /// Passes bytes on, or adds them to the buffered value. `ends` says whether that value ends with them.
    fn pass(&mut self, bytes: &[u8], ends: bool, give: &mut impl FnMut(ReplyPiece<'_>)) {
        let Some(mut held) = self.held.take() else {
            return give(ReplyPiece::Plain(bytes));
        };
        held.bytes.extend_from_slice(bytes);
        let is_known = ends || held.bytes.len() >= ERROR_START_BYTES;
        if held.listing == AddressListing::Redirect && is_known && !is_redirect(error_text(&held.bytes)) {
            give(ReplyPiece::Plain(&held.bytes));
        } else if ends {
            give(ReplyPiece::Listing(held.listing, held.bytes));
        } else {
            self.held = Some(held);
        }
    }

    /// Tracks the commands that a transaction queues. It runs when a reply has ended.
    fn follow_transaction(&mut self, parser: &ReplyParser, awaited: AwaitedReply) {
        if parser.frame().starts_with(b"+QUEUED\r\n") {
            if let AwaitedReply::Listing(listing) = awaited {
                self.queued_listings.push((self.queued, listing));
            }
            self.queued += 1;
        } else if awaited == AwaitedReply::Multi && parser.frame().starts_with(b"+OK") {
            self.queued = 0;
            self.queued_listings = Vec::new();
        }
    }
}

/// The text of an error, or its start.
fn error_text(error: &[u8]) -> &[u8] {
    match error {
        [b'!', ..] => memchr::memchr(b'\n', error).map_or(&[], |end| &error[end + 1..]),
        _ => error.get(1..).unwrap_or_default(),
    }
}
