//! The items that our own tests and benchmarks need, under the names of their modules. This is no interface for other
//! programs: each item can change with any version.

pub mod base {
    pub use crate::base::clock::Moment;
    pub use crate::base::{Reason, Secret, Token, TokenFormat};

    pub mod atomic {
        pub use crate::base::atomic::{AtomicU16, AtomicU32, AtomicU64, Ordering};
    }

    pub mod per_thread {
        pub use crate::base::per_thread::CachePadded;
    }

    pub mod percent {
        pub use crate::base::percent::{decoded, encoded};
    }
}

pub mod config {
    pub use crate::config::published::{example, json_schema, reference};
    pub use crate::config::store::{ActiveMode, EtcdTls, PasswordSource};
    pub use crate::config::url::UpstreamTarget;
    pub use crate::config::{ConfigProblem, LedgerConfig, LogFormat};
}

pub mod decide {

    pub mod fence {
        pub use crate::decide::fence::{
            ArrivalDecision, Claim, ClaimComparison, FastPath, FenceCore, FenceEffects, FenceStep,
            FenceTable, FenceTableBuilder, LockedFence, PersistRequest, ResourceKey, arrive,
        };
    }

    pub mod owner {
        pub use crate::decide::owner::{
            AttemptOutcome, LeaseValidity, MarkWriteAttempt, OwnerOverlap, Revision, RunMarker, StoredMark,
            at_the_end, judge, margin, settled_in, take_over, valid_until,
        };
    }

    pub mod rules {
        pub use crate::decide::rules::allow::ClientIdentity;
        pub use crate::decide::rules::http::{
            BodyTerms, HttpFence, HttpRule, HttpRuleInput, HttpRules, HttpTokenCarrier, PathFrom,
            PathPattern, RequestConditions, RequestContent, ResourceTemplate, SAFE_METHODS, TokenSource,
        };
        pub use crate::decide::rules::raw_token::{RawToken, TokenPattern};
        pub use crate::decide::rules::tcp::{TcpResource, TcpToken};
        pub use crate::decide::rules::url::path::PathStrictness;
        pub use crate::decide::rules::{
            AnyRule, MissingTokenPolicy, ReadPolicy, RuleAction, RuleMode, RuleScratch, RuleTerms,
            UnmatchedPolicies, UnmatchedPolicy,
        };

        pub mod redis {
            pub use crate::decide::rules::redis::{
                CommandKey, ConnectionTokens, RedisRuleInput, RedisRules, RedisScratch, RedisTokenCarrier,
            };
        }

        pub mod verdict {
            pub use crate::decide::rules::verdict::Verdict;
        }
    }
}

pub mod gate {
    pub use crate::gate::{ExplainQuery, GateConfig};
}

pub mod locks {
    pub use crate::locks::{LockState, ServiceUrl};
}

pub mod marks {

    pub mod keeper {
        pub use crate::marks::keeper::admission::{AdmittedFlight, WaitLimit};
        pub use crate::marks::keeper::claim::AdmissionError;
        pub use crate::marks::keeper::operator::FenceView;
        pub use crate::marks::keeper::session_watch::SessionWatch;
        pub use crate::marks::keeper::{CurrentKeeper, FenceClaim, Flight, FlightCut, Keeper, LoadedMarks};
    }

    pub mod ledger {
        pub use crate::marks::ledger::{
            AuditEntry, CommitCallback, Ledger, LedgerContents, LedgerError, Mark, MarkChange, MetadataStore,
            ResetAudit, RunMarker, SettleAfter,
        };

        pub mod etcd {
            pub use crate::marks::ledger::etcd::{
                EtcdAgent, EtcdLedger, EtcdLedgerLogin, EtcdLedgerSettings, NAME_BYTES_MAX, OwnershipEvent,
                OwnershipRole, PrefixReader, adopt,
            };
        }

        pub mod file {
            pub use crate::marks::ledger::file::{FileLedger, FileOpenError, OfflineLedger};
        }

        pub mod memory {
            pub use crate::marks::ledger::memory::MemoryLedger;
        }
    }
}

pub mod observe {
    pub use crate::observe::tls::TlsSide;
    pub use crate::observe::{GaugeLevels, Metrics, MetricsFormat};

    pub mod events {
        pub use crate::observe::events::{FOLLOWERS_MAX, KEPT_MAX, REFUSALS_PER_SECOND_MAX, RaiseSource};
    }

    pub mod log {
        pub use crate::observe::log::{LogOptions, LogStyle, start};
    }

    pub mod record {
        pub use crate::observe::record::{LEASE_EXPIRED, RELOADED};
    }
}

pub mod protocols {
    pub use crate::protocols::{PROTOCOLS, load, parse};

    pub mod http {
        pub use crate::protocols::http::gate_response::HttpRefusal;
        pub use crate::protocols::http::settings::{CommitPointSetting, HttpSettings};
    }

    pub mod redis {
        pub use crate::protocols::redis::settings::RedisSettings;
    }

    pub mod tcp {
        pub use crate::protocols::tcp::backend::ProxyProtocol;
        pub use crate::protocols::tcp::settings::TcpSettings;
    }
}

pub mod server {
    pub use crate::server::reload::compare;
    pub use crate::server::{Source, run};

    pub mod admin {
        pub use crate::server::admin::EffectiveConfig;
    }
}

pub mod wire {
    pub use crate::wire::MalformedError;

    pub mod aws_chunked {
        pub use crate::wire::aws_chunked::{AwsChunkedRewriter, TrailerChecksum};
    }

    pub mod body {
        pub use crate::wire::body::{
            BodyFormat, BodySelector, BodyValue, DEPTH_MAX, LazyBody, UnreadableBodyError,
        };
    }

    pub mod conversation {
        pub use crate::wire::conversation::{ClientInput, ServerActivity, SqlConversation};
    }

    pub mod delete_objects {
        pub use crate::wire::delete_objects::keys;
    }

    pub mod http1 {
        pub use crate::wire::http1::{
            BodyFraming, BodyFramingError, BodyPiece, BodyReader, ForwardedFields, Header, HeaderStorage,
            HttpVersion, RequestHead, ResponseHead, ResponseOptions, find_head_end, parse_request,
            parse_response, trailer_fields, write_chunk, write_last_chunk, write_request_head,
            write_response_head,
        };
    }

    pub mod login {
        pub use crate::wire::login::{HttpLogin, LoginRequestHead};
    }

    pub mod mysql {
        pub use crate::wire::mysql::{
            LoginPacket, MysqlConversation, MysqlGreeting, MysqlScanResult, MysqlStatements, PAYLOAD_MAX,
            packet,
        };
    }

    pub mod postgres {
        pub use crate::wire::postgres::{
            AssignedValue, FirstPacket, PostgresConversation, PostgresStatements, StartupMessage, message,
        };
    }

    pub mod preface {
        pub use crate::wire::preface::{PrefaceStatus, parse};
    }

    pub mod proxy {
        pub use crate::wire::proxy::{ProxyAddresses, ProxyHeader, wanted, write};
    }

    pub mod resp {
        pub use crate::wire::resp::{
            CommandParser, CommandStatus, ReplyParser, RespError, RespValue, write_command,
        };
    }

    pub mod sql {
        pub use crate::wire::sql::ReservedNames;
    }
}
