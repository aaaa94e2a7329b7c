//! The released names of items in `protocols/`.

pub(crate) mod http {
    pub use crate::protocols::http::{
        CommitPointSetting as CommitPoint, ErrorFormat as Errors, HttpCore as Core, HttpLimits as Limits,
        HttpPeer as Peer, HttpRefusal as Answer, HttpSettings as Settings, RedirectPolicy as Redirects,
        UpgradePolicy as Upgrades,
    };
}

pub(crate) mod redis {
    pub use crate::protocols::redis::{RedisCore as Core, RedisSettings as Settings, RedisUser as User};
}

pub(crate) mod sql {
    pub use crate::protocols::sql::{
        ClientServerLink as Link, DatabaseDialect as Dialect, ScreenResult as Screened,
        SqlClientConn as ClientLink, SqlCore as Core, SqlHolder as Holder, SqlProtocol as Database,
        SqlRuleKeys as RuleKeys, SqlServerKeys as ServerKeys, SqlSessionEnd as End,
        SqlSessionKeys as SessionKeys, SqlSettings as Settings,
    };

    pub(crate) mod mysql {
        pub use crate::protocols::sql::mysql::MysqlDialectOptions as Options;
    }
}

pub(crate) mod tcp {
    pub use crate::protocols::tcp::{TcpLimits as Limits, TcpSettings as Settings};
}
