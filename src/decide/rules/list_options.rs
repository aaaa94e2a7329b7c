//! What holds for all rules of one HTTP listener, and has no field in the released [`super::HttpRules`].

/// Keys of the listener, and what follows from all of its rules.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HttpRuleOptions {
    /// `encoded_slashes: keep`.
    pub(crate) keeps_slashes: bool,
    /// `method_override: allow`.
    pub(crate) allows_override: bool,
    pub(super) reads_bodies: bool,
    pub(super) reads_forms: bool,
    pub(super) has_own_methods: bool,
}
