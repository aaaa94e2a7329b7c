//! The released names of items in `observe/`.

pub use crate::observe::{
    DecisionCounters as Decisions, DurationHistogram as Histogram, EventBus as Events, GaugeLevels as Levels,
    LogRateLimiter as Pace, MetricsFormat as TextFormat, OwnershipChange as Turn, ProgressLine as Progress,
    RequestDecision as Decision, TlsFileMetrics as TlsFiles, TlsSide as Side,
};

pub(crate) mod events {
    pub use crate::observe::events::{
        BoundedText as Text, EventBus as Events, EventGap as Gap, EventPosition as Position,
        EventSubscriber as Follower, GateEvent as Event, GateEventKind as Happening, InDoubtEvent as Doubt,
        InstanceRole as Role, RaiseDetails as Raise, RaiseSource as Actor, RefusalDetails as Refusal,
        RefusedEvent as Refused, SubscriberMessage as Note,
    };
}

pub(crate) mod log {
    pub use crate::observe::log::{
        LogHandle as Lines, LogOptions as Options, LogStyle as Style, RunningLog as Log,
    };
}

pub(crate) mod recent {
    pub use crate::observe::recent::{
        HandOverCause as Cause, MarkTimeline as Timeline, RefusalExample as Example,
    };
}

pub(crate) mod record {
    pub use crate::observe::record::{LEASE_EXPIRED as LAPSED, RESPONSE_LOST as ANSWER_LOST};
}
