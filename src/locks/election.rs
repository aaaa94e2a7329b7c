//! The interface for `fencegate hold --follow`. There the user's process, which `hold` starts, takes part in a leader
//! election by itself. `hold` only reads the election, to learn that process's fencing token.
//!
//! The followed process gets only one token, that of its first term as leader. So an [`ElectionFollower`] has to see each
//! term that began after [`ElectionFollower::begin`], or report that it may have missed one.

use super::{BoxFuture, LockToken};

/// A read-only client of one leader election. Only one call is under way at a time, and a call may be dropped.
pub(crate) trait ElectionFollower {
    /// Records the state before the process starts. No entry that exists now can make the process the leader.
    fn begin(&mut self) -> BoxFuture<'_, ()>;

    /// Reads the state of the followed process. The result is never older than the call.
    ///
    /// The results go from [`Candidacy::Waiting`] to [`Candidacy::Leading`] to [`Candidacy::Ended`], and never back. The
    /// token never changes while the process leads.
    fn candidacy(&mut self) -> BoxFuture<'_, Candidacy>;

    /// Returns when the candidacy may have changed, and after a few seconds at most.
    fn changed(&mut self) -> BoxFuture<'_, ()>;
}

/// The state of the followed process in its election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Candidacy {
    /// The process has never led. `leader` is the identity of the present leader.
    Waiting { leader: Option<String> },
    /// The process is in its first term as leader.
    Leading { token: LockToken, identity: String },
    /// The process can't get a token any more: its term has ended, or `hold` may have missed a term. The text says why.
    Ended(String),
}

/// The pattern of `--identity`, which matches the names that the process may use in the election. `*` stands for
/// any text, and `?` for one character.
#[derive(Clone, Debug)]
pub(crate) struct IdentityPattern(regex::Regex);

/// Why the value of `--identity` is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error(
        "--identity must have 1 to {PATTERN_MAX} bytes; it is the name that the command has in its election, as \
         \"$(hostname)_*\""
    )]
    Length,
    #[error("--identity ends in a single \\; write \\\\ for a backslash")]
    EndsInBackslash,
    #[error("--identity: {error}")]
    TooComplex { error: regex::Error },
}

impl IdentityPattern {
    pub(crate) fn read(pattern: &str) -> Result<IdentityPattern, IdentityError> {
        if pattern.trim().is_empty() || pattern.len() > PATTERN_MAX {
            return Err(IdentityError::Length);
        }
        let mut expression = String::from("(?s)^");
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            match character {
                '*' => expression += ".*",
                '?' => expression += ".",
                '\\' => {
                    let plain = characters.next().ok_or(IdentityError::EndsInBackslash)?;
                    expression += &regex::escape(&plain.to_string());
                }
                plain => expression += &regex::escape(&plain.to_string()),
            }
        }
        let expression = regex::Regex::new(&(expression + "$"));
        expression
            .map(IdentityPattern)
            .map_err(|error| IdentityError::TooComplex { error })
    }

    /// Whether the pattern matches the whole identity. An empty identity never matches.
    pub(crate) fn matches(&self, identity: &str) -> bool {
        !identity.is_empty() && self.0.is_match(identity)
    }

    /// Whether a wildcard of the pattern matches a UUID in this identity. No later process would choose that identity.
    pub(crate) fn is_random_in(&self, identity: &str) -> bool {
        let uuid = regex::Regex::new("(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}").expect("it is right");
        let is_given = |uuid: &str| self.0.as_str().contains(&regex::escape(uuid));
        self.matches(identity) && uuid.find_iter(identity).any(|found| !is_given(found.as_str()))
    }
}

const PATTERN_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::IdentityPattern;

    #[test]
    fn a_pattern_matches_whole_identities() {
        for (pattern, identity, matches) in [
            ("web-1_*", "web-1_0b9c", true),
            ("web-1_*", "web-10_0b9c", false),
            ("web-1_*", "old-web-1_0b9c", false),
            ("web-1", "web-1", true),
            ("web-1", "web-10", false),
            ("web-1", "web-1\n", false),
            ("10.0.0.1:*", "10a0b0c1:80", false),
            ("[::1]:80??", "[::1]:8080", true),
            (r"a\*", "a*", true),
            (r"a\*", "ab", false),
            (r"a\\", r"a\", true),
            ("*", "", false),
        ] {
            let found = IdentityPattern::read(pattern).unwrap().matches(identity);
            assert_eq!(found, matches, "{pattern} and {identity:?}");
        }
        assert!(IdentityPattern::read(" ").is_err());
    }

    #[test]
    fn only_a_uuid_that_the_pattern_leaves_open_is_random() {
        let uuid = "web_0b9c1f2e-7a41-4c55-9d0e-3f6a8b2c4d1e";
        for (pattern, identity, is_random) in [
            ("web_*", uuid, true),
            (uuid, uuid, false),
            ("web*", "web-1", false),
        ] {
            assert_eq!(
                IdentityPattern::read(pattern).unwrap().is_random_in(identity),
                is_random,
                "{pattern}"
            );
        }
    }
}
