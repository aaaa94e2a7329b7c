//! The settings that were added after their public struct was released. Callers can build or match those structs
//! field by field, so the structs can't get new fields. A new key puts its value here instead. No code may read a
//! setting back from the JSON copy of the configuration, which is kept for display.

/// Values of newer keys. A section's `check` method stores them in [`super::ConfigReader`]. Each listener gets a copy,
/// which has the values of the top-level keys and of that listener's keys.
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
    /// Whether `encoded_slashes` of an HTTP listener is `keep`.
    pub(crate) keeps_slashes: bool,
    /// Whether `method_override` of an HTTP listener is `allow`.
    pub(crate) allows_override: bool,
    /// `upstream.proof_covers` of a MySQL listener.
    pub(crate) proof_covers: Vec<String>,
}
