//! Tables of the options that a lock's PostgreSQL URL may have, and of libpq's variables that supply their defaults.
//! The names are normalized: lower case, without `-` and `_`.

use super::error::UnsupportedOptionError;
use crate::locks::sql::options::KnownOptions;

/// Options, each with the variable that supplies its default for every URL.
pub(super) const VARIABLES: [(&str, &str); 18] = [
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("options", "PGOPTIONS"),
    ("applicationname", "PGAPPNAME"),
    ("connecttimeout", "PGCONNECT_TIMEOUT"),
    ("channelbinding", "PGCHANNELBINDING"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslminprotocolversion", "PGSSLMINPROTOCOLVERSION"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("gssencmode", "PGGSSENCMODE"),
    ("requireauth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
];
/// Like [`VARIABLES`], but only for a URL that lacks a host or the lock's name.
pub(super) const ADDRESS_VARIABLES: [(&str, &str); 4] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
];

/// Restricted options: the name, the allowed values, and the error for any other value.
pub(super) const ALLOWED_VALUES: [(&str, &str, UnsupportedOptionError); 12] = [
    (
        "targetsessionattrs",
        "any readwrite primary preferstandby",
        UnsupportedOptionError::Standby,
    ),
    (
        "targetservertype",
        "any primary master preferprimary prefersecondary preferslave",
        UnsupportedOptionError::Standby,
    ),
    ("pgbouncer", "false", UnsupportedOptionError::Pooler),
    (
        "gssencmode",
        "disable allow prefer",
        UnsupportedOptionError::GssEncryption,
    ),
    (
        "sslnegotiation",
        "postgres direct",
        UnsupportedOptionError::SslNegotiation,
    ),
    (
        "sslaccept",
        "strict acceptinvalidcerts",
        UnsupportedOptionError::SslAccept,
    ),
    (
        "sslfactory",
        "org.postgresql.ssl.nonvalidatingfactory org.postgresql.ssl.defaultjavasslfactory \
        org.postgresql.ssl.libpqfactory",
        UnsupportedOptionError::SslFactory,
    ),
    (
        "sslminprotocolversion",
        "tlsv1 tlsv1.1 tlsv1.2",
        UnsupportedOptionError::TlsVersion,
    ),
    ("sslcrl", "", UnsupportedOptionError::RevocationList),
    ("sslcrldir", "", UnsupportedOptionError::RevocationList),
    ("requireauth", "", UnsupportedOptionError::RequireAuth),
    ("requirepeer", "", UnsupportedOptionError::RequirePeer),
];

pub(super) const KNOWN_OPTIONS: KnownOptions = KnownOptions {
    used: "host hostaddr port dbname database user password passfile service options applicationname \
        connecttimeout logintimeout schema currentschema searchpath ssl sslmode sslrootcert sslcert sslkey \
        sslaccept sslfactory sslnegotiation sslminprotocolversion sslcrl sslcrldir channelbinding gssencmode \
        requireauth requirepeer targetsessionattrs targetservertype pgbouncer unixsock",
    // These are ignored: options for pools, caches and value formats; timeouts and keepalives, which the ttl replaces;
    // and the order of the hosts, since all hosts are tried at once.
    ignored: "pool* maxpool* minpool* connectionlimit maxconnectionlifetime maxidleconnectionlifetime \
        prepare* statementcache* descriptioncache* defaultqueryexecmode preferquerymode prefersimpleprotocol \
        binary* stringtype rewritebatchedinserts defaultrowfetchsize autosave cleanupsavepoints \
        assumeminserverversion escapesyntaxcallmode logger* loglevel logunclosedconnections logservererrordetail \
        clientencoding encoding charset characterencoding useunicode timezone datestyle extrafloatdigits \
        fallbackapplicationname keepalives* tcpkeepalive tcpnodelay tcpusertimeout sockettimeout \
        cancelsignaltimeout statementtimeout locktimeout idleintransactionsessiontimeout loadbalancehosts \
        hostrecheckseconds sslcompression sslsni krbsrvname gsslib gssdelegation uselibpqcompat serverversion",
    examples: "host, port, dbname, user, service, sslmode, sslrootcert, sslcert, sslkey, connect_timeout, \
        target_session_attrs",
};
