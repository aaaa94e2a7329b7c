//! The released names of items in `base/`.

pub use crate::base::{ByteBuf as Buf, IdleFlag as Idle, MalformedTokenError as Malformed};

pub(crate) mod buf {
    pub use crate::base::buf::ByteBuf as Buf;
}

pub(crate) mod field {
    pub use crate::base::field::OverrideKind as Override;
}

pub(crate) mod idle {
    pub use crate::base::idle::IdleFlag as Idle;
}

pub(crate) mod per_thread {
    pub use crate::base::per_thread::CachePadded as Apart;
}

pub(crate) mod token {
    pub use crate::base::token::{MalformedTokenError as Malformed, TokenDisplay as Shown};
}
