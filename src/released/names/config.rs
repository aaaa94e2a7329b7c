//! The released names of items in `config/`.

pub use crate::config::{
    AdminConfig as Admin, CheckedListener as Configured, CommonRuleKeys as TermKeys, ConfigError as Problems,
    ConfigItem as Item, ConfigProblem as Problem, ConfigReader as Reader, ConfigSection as Section,
    EtcdLedgerConfig as EtcdStore, FilePosition as At, KeyDefinition as Key, KeyMap as Map,
    KeyPlaces as Places, LedgerConfig as Store, ListenerConfig as Listener, LoadResult as Loaded,
    LockServiceConfig as LockService, LogConfig as Log, ParsedRule as ReadRule, PasswordSource as Password,
    PlacedValue as Placed, ScalarForm as Form, ScalarKind as Scalar, UpstreamConfig as Upstream,
    UpstreamCredentials as Credentials, UpstreamTarget as Target, UpstreamUrl as Url, ValueKind as Kind,
    ValueShape as Shape, WordEnum as Word,
};
