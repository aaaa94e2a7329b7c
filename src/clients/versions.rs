//! The supported versions of each server, and parsers for the version that a server reports. An older server gets a
//! warning. `docs/guarantees.md` has the same table.
//!
//! Other products speak these protocols too, and many of them claim an old version. So a parser returns `None` unless
//! the text looks like that of the product itself.

use std::fmt::Display;

/// A product, with its oldest and its newest supported release series.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ServerProduct {
    name: &'static str,
    oldest: &'static [u32],
    /// The newest series that was tested. A newer server gets no warning.
    newest: &'static [u32],
}

const fn product(name: &'static str, oldest: &'static [u32], newest: &'static [u32]) -> ServerProduct {
    ServerProduct { name, oldest, newest }
}

const REDIS: ServerProduct = product("Redis", &[6, 2], &[8, 8]);
const VALKEY: ServerProduct = product("Valkey", &[7, 2], &[9, 1]);
const POSTGRES: ServerProduct = product("PostgreSQL", &[14], &[18]);
const MYSQL: ServerProduct = product("MySQL", &[8, 0], &[9, 6]);
const MARIADB: ServerProduct = product("MariaDB", &[10, 5], &[11, 8]);
const ETCD: ServerProduct = product("etcd", &[3, 4], &[3, 5]);
const CONSUL: ServerProduct = product("Consul", &[1, 7], &[1, 8]);
const ZOOKEEPER: ServerProduct = product("ZooKeeper", &[3, 6], &[3, 9]);
const KUBERNETES: ServerProduct = product("Kubernetes", &[1, 24], &[1, 34]);

/// The product and the version that a server reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ServerVersion {
    product: ServerProduct,
    /// The parts of the version, at least two. A warning shows only these, and no other text from the server.
    numbers: Vec<u32>,
}

impl ServerVersion {
    pub(crate) fn is_too_old(&self) -> bool {
        *self.numbers < *self.product.oldest
    }

    /// The warning for a server that [is too old](Self::is_too_old).
    pub(crate) fn warning(&self, address: impl Display) -> String {
        let ServerProduct { name, oldest, newest } = self.product;
        format!(
            "the server at {address} is {name} {}, and fencegate supports {name} {} to {}; upgrade the server",
            dotted(&self.numbers),
            dotted(oldest),
            dotted(newest)
        )
    }

    /// Parses the version of Redis or Valkey from the fields of `INFO`.
    pub(crate) fn of_redis<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Option<ServerVersion> {
        let mut redis = None;
        let mut valkey = None;
        let mut is_built = false;
        for (name, value) in fields {
            match name {
                "redis_version" => redis = Some(value),
                "valkey_version" => valkey = Some(value),
                // A proxy that invents the reply has no build id, or an id of only zeros.
                "redis_build_id" => is_built = value.bytes().any(|digit| digit != b'0'),
                "gcc_version" => {}
                _ if name.ends_with("_version") => return None,
                _ => {}
            }
        }
        match valkey {
            Some(text) => Self::read(VALKEY, text),
            None => Self::read(REDIS, redis.filter(|_| is_built)?),
        }
    }

    /// Parses the version of MySQL or MariaDB from the greeting, or from the variable `version`.
    pub(crate) fn of_mysql(text: &str) -> Option<ServerVersion> {
        // MariaDB 10 puts `5.5.5-` before its version, for the replicas of MySQL.
        let (number, suffix) = split_number(text.strip_prefix("5.5.5-").unwrap_or(text));
        if suffix.starts_with("-MariaDB") {
            return Self::read(MARIADB, number);
        }
        let build = suffix.trim_start_matches('-').split('-').next()?;
        let is_of_mysql =
            MYSQL_BUILDS.contains(&build) || build.starts_with(|sign: char| sign.is_ascii_digit());
        let is_genuine = is_of_mysql && !suffix.contains(' ') && !CLAIMED_MYSQL.contains(&number);
        Self::read(MYSQL, number).filter(|version| is_genuine && version.numbers.len() == 3)
    }

    /// Parses the version in the status of an etcd member.
    pub(crate) fn of_etcd(text: &str) -> Option<ServerVersion> {
        Self::read(ETCD, text)
    }

    /// Parses `Config.Version` of Consul's `/v1/agent/self`.
    pub(crate) fn of_consul(text: &str) -> Option<ServerVersion> {
        Self::read(CONSUL, text)
    }

    /// Parses ZooKeeper's response to `srvr`. That of ClickHouse Keeper begins with its own name, and gives `None`.
    pub(crate) fn of_zookeeper(text: &str) -> Option<ServerVersion> {
        Self::read(ZOOKEEPER, text.strip_prefix("Zookeeper version: ")?)
    }

    /// Parses `gitVersion` of the API server's `/version`. A build without a version says `v0.0.0`, and gives `None`.
    pub(crate) fn of_kubernetes(text: &str) -> Option<ServerVersion> {
        Self::read(KUBERNETES, text.strip_prefix('v')?).filter(|version| version.numbers[0] > 0)
    }

    fn read(product: ServerProduct, text: &str) -> Option<ServerVersion> {
        let parts = split_number(text).0.split('.');
        let numbers: Vec<u32> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
        (2..=4)
            .contains(&numbers.len())
            .then_some(ServerVersion { product, numbers })
    }
}

/// Collects the version from the parameters that PostgreSQL reports at a login.
#[derive(Default)]
pub(crate) struct PostgresParameters {
    version: Option<ServerVersion>,
    is_other_product: bool,
}

impl PostgresParameters {
    /// Records the body of a ParameterStatus message.
    pub(crate) fn record(&mut self, body: &[u8]) {
        let mut parts = body.split(|byte| *byte == 0);
        match (parts.next(), parts.next()) {
            (Some(b"server_version"), Some(value)) => {
                // A package adds its name in brackets, and another product mostly after a dash or a slash.
                let text = String::from_utf8_lossy(value);
                let (number, suffix) = split_number(&text);
                let is_genuine = suffix.is_empty() || suffix.starts_with(" (");
                self.version = ServerVersion::read(POSTGRES, number).filter(|_| is_genuine);
            }
            // Another product has its own parameter, such as `crdb_version` of CockroachDB or `padb_version` of Redshift.
            (Some(name), _) if name.ends_with(b"_version") => self.is_other_product = true,
            _ => {}
        }
    }

    pub(crate) fn version(self) -> Option<ServerVersion> {
        self.version.filter(|_| !self.is_other_product)
    }
}

/// The digits and dots at the start, and the rest.
fn split_number(text: &str) -> (&str, &str) {
    let end = text.find(|sign: char| !sign.is_ascii_digit() && sign != '.');
    text.split_at(end.unwrap_or(text.len()))
}

fn dotted(numbers: &[u32]) -> String {
    let parts: Vec<_> = numbers.iter().map(u32::to_string).collect();
    parts.join(".")
}

/// The suffixes that MySQL itself puts behind its version. A package puts a number there, and another product its name.
const MYSQL_BUILDS: [&str; 6] = ["", "log", "debug", "community", "enterprise", "google"];
/// The versions that ProxySQL, StarRocks and Doris claim by default, without a name of their own.
const CLAIMED_MYSQL: [&str; 3] = ["5.5.30", "5.1.0", "5.7.99"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::redis::replies::info_fields;

    const ALL: [ServerProduct; 9] = [
        REDIS, VALKEY, POSTGRES, MYSQL, MARIADB, ETCD, CONSUL, ZOOKEEPER, KUBERNETES,
    ];

    /// `old` gets a warning, and `others` get none.
    #[track_caller]
    fn assert_warns(read: impl Fn(&str) -> Option<ServerVersion>, old: &[&str], others: &[&str]) {
        let warns = |text| read(text).is_some_and(|version| version.is_too_old());
        for text in old {
            assert!(warns(text), "{text}");
        }
        for text in others.iter().chain(&["", ".", "new", "1", "99999999999.1"]) {
            assert!(!warns(text), "{text}");
        }
    }

    fn file(path: &str) -> String {
        std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    #[test]
    fn the_manual_has_the_same_ranges() {
        let manual = file("docs/guarantees.md");
        for ServerProduct { name, oldest, newest } in ALL {
            let row = format!("\n| {name} | {} | {} |", dotted(oldest), dotted(newest));
            assert!(manual.contains(&row), "docs/guarantees.md lacks {row}");
        }
    }

    #[test]
    fn the_long_suite_runs_both_ends() {
        let suite = file(".ci/server-versions");
        for ServerProduct { name, oldest, newest } in ALL {
            // Neither Debian nor conda-forge has Valkey 7.2.
            let oldest = if name == VALKEY.name { &[8, 0] } else { oldest };
            for end in [oldest, newest] {
                let row = format!("\n{}-{} ", name.to_lowercase(), dotted(end));
                assert!(suite.contains(&row), ".ci/server-versions lacks {row}");
            }
        }
    }

    #[test]
    fn redis_is_told_from_its_imitations() {
        assert_warns(
            |text| ServerVersion::of_redis(info_fields(&text.replace(' ', "\r\n"))),
            &["redis_version:6.0.16 redis_build_id:a3fdef44 gcc_version:10.2.1"],
            &[
                "redis_version:6.2.0 redis_build_id:a3fdef44",
                "redis_version:10.0.0 redis_build_id:a3fdef44",
                "redis_version:7.2.4 valkey_version:8.0.1 redis_build_id:a3fdef44",
                "redis_version:4.0.0 kvrocks_version:2.8.0 redis_build_id:a3fdef44",
                "redis_version:6.0.20 redis_build_id:00000000000000000000",
                "redis_version:3.2.0",
            ],
        );
    }

    #[test]
    fn mysql_and_mariadb_are_told_from_each_other_and_from_proxies() {
        assert_warns(
            ServerVersion::of_mysql,
            &[
                "5.7.44",
                "5.7.44-log",
                "5.7.42-0ubuntu0.18.04.1",
                "5.5.5-10.4.32-MariaDB",
                "10.3.39-MariaDB-0+deb10u1",
                "5.5.68-MariaDB",
            ],
            &[
                "8.0.11",
                "5.5.5-10.11.19-MariaDB-0+deb12u1",
                "11.8.2-MariaDB",
                "5.5.30",
                "5.7.25-TiDB-v7.1.0",
                "5.7.9-Vitess",
                "5.5.5-10.2.12 2.2.9-maxscale",
                "5.6.47.0",
            ],
        );
    }

    #[test]
    fn postgres_is_told_from_other_products() {
        let read = |text: &str| {
            let mut parameters = PostgresParameters::default();
            for body in format!("server_version={text}").split(',') {
                parameters.record(body.replace('=', "\0").as_bytes());
            }
            parameters.version()
        };
        assert_warns(
            read,
            &["13.23", "9.6.24", "11.22 (Debian 11.22-0+deb10u2),TimeZone=UTC"],
            &[
                "14.0",
                "18beta1",
                "1.18.0/bouncer",
                "11.2-YB-2.20.1.0-b0",
                "9.5.0,crdb_version=v20",
            ],
        );
    }

    #[test]
    fn lock_services_name_their_versions() {
        assert_warns(ServerVersion::of_etcd, &["3.3.25"], &["3.4.0", "3.10.0-rc.1"]);
        assert_warns(ServerVersion::of_consul, &["1.6.10+ent"], &["1.7.0", "1.21.0"]);
        assert_warns(
            ServerVersion::of_kubernetes,
            &["v1.19.16-eks-1"],
            &["v1.24.0", "v0.0.0-master+$Format:%h$"],
        );
        assert_warns(
            ServerVersion::of_zookeeper,
            &["Zookeeper version: 3.5.10--, built on 05/29/2022"],
            &["Zookeeper version: 3.6.4--", "ClickHouse Keeper version: v2.3.1"],
        );
    }
}
