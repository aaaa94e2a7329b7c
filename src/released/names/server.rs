//! The released names of items in `server/`.

pub use crate::server::ServerError as Failure;

pub(crate) mod admin {
    pub use crate::server::admin::{
        AdminState as Admin, EffectiveConfig as Effective, ListenerGates as Gates,
        ReloadError as NotReloaded, ReloadReport as Reloaded, ReloadRequest as Reload,
    };
}
