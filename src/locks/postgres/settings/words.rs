//! The options of PostgreSQL's drivers by their plain names, and libpq's variables.

use crate::locks::sql::options::Known;

/// Options, and the variables that complete them.
pub(super) const ALWAYS: [(&str, &str); 7] = [
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
];
pub(super) const UNLESS_ORIGINAL: [(&str, &str); 11] = [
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
pub(super) const UNLESS_FIXED: [(&str, &str); 4] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
];

/// Options, the values that they may have, and the error for other values.
pub(super) const DEMANDS: [(&str, &str, &str); 12] = [
    (
        "targetsessionattrs",
        "any readwrite primary preferstandby",
        ON_PRIMARY,
    ),
    (
        "targetservertype",
        "any primary master preferprimary prefersecondary preferslave",
        ON_PRIMARY,
    ),
    (
        "pgbouncer",
        "false",
        "a lock needs a session of its own; use the URL of PostgreSQL itself, without pgbouncer=true",
    ),
    (
        "gssencmode",
        "disable allow prefer",
        "gssencmode=require is not supported; use sslmode=verify-full",
    ),
    (
        "sslnegotiation",
        "postgres direct",
        "sslnegotiation must be postgres or direct",
    ),
    (
        "sslaccept",
        "strict acceptinvalidcerts",
        "sslaccept must be strict or accept_invalid_certs",
    ),
    (
        "sslfactory",
        "org.postgresql.ssl.nonvalidatingfactory org.postgresql.ssl.defaultjavasslfactory \
        org.postgresql.ssl.libpqfactory",
        "this sslfactory is not supported; use sslmode and sslrootcert",
    ),
    (
        "sslminprotocolversion",
        "tlsv1 tlsv1.1 tlsv1.2",
        "ssl_min_protocol_version can be TLSv1.2 at most; set it on the server",
    ),
    ("sslcrl", "", NO_LISTS),
    ("sslcrldir", "", NO_LISTS),
    (
        "requireauth",
        "",
        "require_auth and PGREQUIREAUTH are not supported; channel_binding=require demands SCRAM",
    ),
    (
        "requirepeer",
        "",
        "requirepeer and PGREQUIREPEER are not supported; leave them out",
    ),
];
const ON_PRIMARY: &str =
    "locks are on the primary; use target_session_attrs=primary or targetServerType=primary";
const NO_LISTS: &str =
    "lists of revoked certificates (sslcrl, sslcrldir, PGSSLCRL) are not supported; leave them out";

pub(super) const KNOWN: Known = Known {
    used: "host hostaddr port dbname database user password passfile service options applicationname \
        connecttimeout logintimeout schema currentschema searchpath ssl sslmode sslrootcert sslcert sslkey \
        sslaccept sslfactory sslnegotiation sslminprotocolversion sslcrl sslcrldir channelbinding gssencmode \
        requireauth requirepeer targetsessionattrs targetservertype pgbouncer unixsock",
    // Pools, caches and the formats of values; time limits and keepalives, for which the ttl stands; the order
    // of the hosts, since all are asked.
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
