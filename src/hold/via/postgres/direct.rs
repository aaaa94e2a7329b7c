//! A job with libpq's `sslnegotiation=direct`. libpq refuses that setting beside the `sslmode=disable` of a local URL.

use crate::endpoint::variable;
use crate::locks::is_direct_postgres_service;

/// The job doesn't inherit it, and still gets TLS at its other servers. An option in the URL could overrule it, but
/// libpq before version 17 would refuse that option.
pub(in crate::hold::via) const VARIABLE: &str = "PGSSLNEGOTIATION";

/// Whether the job's clients insist on TLS, although they now ask for it.
pub(super) fn is_in_environment() -> bool {
    variable(VARIABLE).is_some_and(|value| value == "direct")
}

/// Overrules a service file that has the setting. Each client that reads this file knows the option.
pub(in crate::hold::via) fn overrule_service(local_url: String) -> String {
    let query = local_url.split_once('?').unwrap_or_default().1;
    let turns_tls_off = query.split('&').any(|option| option == "sslmode=disable");
    match turns_tls_off && variable("PGSERVICE").is_some_and(|service| is_direct_postgres_service(&service)) {
        true => local_url + "&sslnegotiation=postgres",
        false => local_url,
    }
}
