//! The decisions that safety depends on, without input or output. The caller passes the time and carries out the
//! result, so the models in `tests/` can run these very files.

pub mod fence;
pub mod membership;
pub mod owner;
pub mod proof;
pub(crate) mod resource;
pub mod rules;

#[doc(hidden)]
pub use crate::released::names::decide::*;
