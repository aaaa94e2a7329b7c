//! The released names of items in `net/`.

pub use crate::net::{
    AsyncIoAdapter as Duplex, ClientTlsFiles as ClientFiles, DeadlineTimer as Alarm,
    FileContents as Contents, NetStream as Stream, RefreshOutcome as Refreshed,
    ServerTlsFiles as ServerFiles, TlsFileError as Unfit, TlsSession as Session, WatchedFiles as Watched,
    send_request as ask,
};
