//! `upstream.url` as applications spell it.

use fencegate::internals::config::ConfigProblem;
use fencegate::internals::gate::GateConfig;

fn parse(protocol: &str, upstream: &str) -> Result<(GateConfig, Vec<ConfigProblem>), String> {
    let rule = match protocol {
        "redis" => "match: { keys: 'a:*' }, token: { connection: true }",
        "http" => "match: { path: /a }, token: { header: T }",
        "mysql" => "match: { database: a }, token: { connection_attribute: t }",
        _ => "match: { database: a }, token: { startup_option: fencegate.token }",
    };
    let text = format!(
        "store: {{ kind: memory }}\nlisteners:\n  - name: a\n    protocol: {protocol}\n    \
         bind: 127.0.0.1:7001\n    upstream: {{ {upstream} }}\n    rules: [{{ name: r, resource: r, {rule} }}]\n"
    );
    fencegate::internals::protocols::parse("f", &text, &|_| None).map_err(|problems| problems.to_string())
}

fn rows(table: &str) -> impl Iterator<Item = [&str; 3]> {
    table
        .trim()
        .lines()
        .map(|line| line.trim().split(" | ").collect::<Vec<_>>().try_into().unwrap())
}

#[test]
fn url_means_the_same_as_the_keys() {
    let table = "
        postgres | postgres://db | tcp://db:5432
        postgres | JDBC:PostgreSQL://db:1/ | tcp://db:1
        postgres | postgresql+psycopg://db?sslmode=disable | tcp://db:5432
        postgres | postgres://db?sslmode=require | tcp://db:5432, tls: {}
        postgres | postgres://db?ssl%6Dode=verify-ca&sslrootcert=system | tcp://db:5432, tls: {}
        postgres | postgres://db?ssl=true&hostaddr=127.0.0.2 | tcp://127.0.0.2:5432, tls: { server_name: db }
        postgres | 'postgres://b,a/x?target_session_attrs=read-write', username: u | 'tcp://a,b/x', username: u
        mysql | mariadb://db | tcp://db:3306
        mysql | mysql+pymysql://db?ssl_verify_cert=true | tcp://db:3306, tls: {}
        mysql | jdbc:mysql://db?sslMode=VERIFY_IDENTITY | tcp://db:3306, tls: {}
        redis | valkey://db/0 | tcp://db:6379
        redis | REDISS://db?ssl_cert_reqs=CERT_REQUIRED | tcp://db:6379, tls: {}";
    for [protocol, url, same] in rows(table) {
        let [given, wanted] = [url, same].map(|url| {
            let (config, warnings) = parse(protocol, &format!("url: {url}")).unwrap();
            let upstream = &config.listeners[0].listener.upstream;
            (
                upstream.url.clone(),
                upstream.tls.is_some(),
                config.as_json(),
                warnings.len(),
            )
        });
        assert_eq!(given, wanted, "{url}");
    }
}

#[test]
fn several_servers_get_tls_from_their_url() {
    for (protocol, upstream) in [
        ("mysql", "url: 'mysql://a,b?ssl-mode=require', username: u"),
        ("redis", "url: 'redis+sentinel://a,b?ssl=true#main'"),
        ("redis", "url: 'redis://a?master_name=main&addr=b:1&ssl=true'"),
    ] {
        let (config, _) = parse(protocol, upstream).unwrap();
        assert!(config.listeners[0].listener.upstream.tls.is_some(), "{upstream}");
    }
}

#[test]
fn mode_that_leaves_tls_open_gets_a_warning() {
    let (_, warnings) = parse("postgres", "url: postgres://db?sslmode=prefer").unwrap();
    assert!(
        warnings
            .iter()
            .any(|one| one.message.contains("fencegate uses none"))
    );
}

#[test]
fn other_parts_are_refused_by_name_and_without_the_password() {
    let table = "
        http | postgres://me:hush@db | protocol: postgres
        postgres | mysql://db | protocol: mysql
        mysql | mysql+srv://db | known scheme
        postgres | postgres://db/app | names a database
        redis | redis://db/2 | names a database
        redis | 'redis://a,b' | several hosts
        postgres | postgres://db#hush | fragment
        postgres | postgres://db?application_name=hush | application_name
        postgres | postgres://db?connect_timeout=3 | key connect_timeout
        postgres | postgres://db?sslmode=hush | \"sslmode\"
        postgres | postgres://db?sslcrl=a | sslcrl
        postgres | postgres://db?sslkey=a | needs sslcert
        postgres | postgres://db?sslrootcert=%2Fnone | upstream.url: /none
        postgres | postgres://db?sslrootcert=a, tls: { ca_file: b } | tls.ca_file
        postgres | postgres://db?sslmode=require&sslmode=disable | turns TLS off
        postgres | postgres://db?sslmode=disable, tls: {} | turns TLS off
        redis | rediss://db?ssl=false | turns TLS off
        redis | rediss://db?ssl_cert_reqs=none | ssl_cert_reqs
        redis | redis+sentinel://a/main?protocol=3 | \"protocol\"
        mysql | mysql://db?tls=skip-verify | checks the server's certificate
        postgres | postgres://me:hush@db | password_file
        postgres | postgres://me:1/hush@hush#hush@db | password_file
        postgres | postgres://me:1?hush=1@db | password_file
        postgres | postgres://db?password=a&hush | password_file
        postgres | postgres://db?sslrootcert=a;password=hush | password_file
        postgres | 'postgres://a,b/app;password=hush' | password_file
        postgres | postgres://me:hush,hush,hush@db | in quotes
        postgres | '${URL:postgres://me:hush@db}' | not a variable
        postgres | host=db password=hush | known scheme
        redis | unix:///run/redis.sock?password=hush | password";
    for [protocol, url, words] in rows(table) {
        let problems = parse(protocol, &format!("url: {url}")).unwrap_err();
        assert!(
            problems.contains(words) && !problems.contains("hush"),
            "{url}: {problems}"
        );
    }
}
