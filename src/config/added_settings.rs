//! The settings that have no field in a released struct. Callers can build or match those structs whole, so they can't
//! grow. A new key puts its value here, and nothing reads it back from the JSON that is kept for display.

/// A section's `check` sets its fields in [`super::ConfigReader`]. Each listener gets a copy, with the keys of the whole
/// configuration and with its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddedSettings {
    /// Whether `store.active` is `all`.
    pub(super) are_all_active: bool,
    /// `store.id`.
    pub(super) marks_id: Option<String>,
    /// `admin.open_reads`.
    pub(crate) has_open_reads: bool,
    /// `max_pipeline_bytes`.
    pub(crate) max_pipeline_bytes: usize,
    /// `max_buffered_body_bytes`.
    pub(crate) max_buffered_body_bytes: usize,
    /// Whether a listener's `mode` is `observe`.
    pub(crate) only_observes: bool,
    /// `limits.max_body_bytes` of an HTTP listener.
    pub(crate) max_body_bytes: usize,
    /// Whether its `encoded_slashes` is `keep`.
    pub(crate) keeps_slashes: bool,
    /// Whether its `method_override` is `allow`.
    pub(crate) allows_override: bool,
    /// `upstream.proof_covers` of a MySQL listener.
    pub(crate) proof_covers: Vec<String>,
}
