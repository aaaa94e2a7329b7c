//! Options that apply to all rules of one HTTP listener. They are not fields of the public [`super::HttpRules`], because
//! other crates build that struct with a literal, and a new field would break them.

/// Settings of the listener, and facts that are computed once from all of its rules.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HttpRuleOptions {
    /// `encoded_slashes: keep`.
    pub(crate) keeps_slashes: bool,
    /// `method_override: allow`.
    pub(crate) allows_override: bool,
    /// Some rule may need a request's body.
    pub(super) reads_bodies: bool,
    /// Some rule reads a form, or treats POST as a read and so must check the form for a method override.
    pub(super) reads_forms: bool,
    /// Some rule has its own `safe_methods`.
    pub(super) has_own_methods: bool,
}
