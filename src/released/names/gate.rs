//! The released names of items in `gate/`.

pub use crate::gate::{
    AnySettings as Settings, ClientOrigin as Origin, CoreListener as Part, ExplainOutput as Lines,
    ExplainQuery as Asked, GateConfig as Config, ListenerPhase as Phase, LoadedGateConfig as Loaded,
    ProtocolTableEntry as Entry,
};

pub(crate) mod admission {
    pub use crate::gate::admission::{
        AdmissionTerms as Terms, AdmittedRequest as Entered, ResourceClaims as Asks,
    };
}

pub(crate) mod upstream {
    pub use crate::gate::upstream::{
        ConnPurpose as Use, ConnSlot as Slot, ConnSlots as Slots, PoolError as NoConn, QueuedRequest as Ride,
        SendOutcome as Sent, UpstreamConn as Conn, UpstreamPool as Pool, UpstreamProbeError as Amiss,
    };
}
