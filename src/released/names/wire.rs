//! The released names of items in `wire/`.

pub use crate::wire::MalformedError as Malformed;

pub(crate) mod aws_chunked {
    pub use crate::wire::aws_chunked::{AwsChunkedRewriter as Rewriter, TrailerChecksum as Checksum};
}

pub(crate) mod conversation {
    pub use crate::wire::conversation::{
        ClientInput as Upcoming, ServerActivity as Activity, SqlConversation as Conversation,
    };
}

pub(crate) mod http1 {
    pub use crate::wire::http1::{
        BodyFraming as Framing, BodyFramingError as BodyError, BodyPiece as Piece,
        ForwardedFields as Forwarded, HttpVersion as Version,
    };
}

pub(crate) mod mysql {
    pub use crate::wire::mysql::{MysqlGreeting as Greeting, MysqlScanResult as Reading};
}

pub(crate) mod postgres {
    pub use crate::wire::postgres::{
        AssignedValue as Value, AssignmentKind as Way, MessageEffect as Effect,
        PostgresScanResult as Reading, SettingAssignment as Assignment, StartupMessage as Startup,
    };
}

pub(crate) mod preface {
    pub use crate::wire::preface::{MalformedError as Malformed, PrefaceStatus as Begins};
}

pub(crate) mod proxy {
    pub use crate::wire::proxy::{
        MalformedError as Malformed, ProxyAddresses as Addresses, ProxyHeader as Header,
    };
}

pub(crate) mod resp {
    pub use crate::wire::resp::{
        CommandParser as Requests, CommandStatus as Read, PartialCommand as Known, PassProgress as Passed,
        ReplyParser as Replies, ReplySummary as Frame, RespError as ProtocolError, RespValue as Value,
    };
}

pub(crate) mod sql {
    pub use crate::wire::sql::ReservedNames as Names;
}
