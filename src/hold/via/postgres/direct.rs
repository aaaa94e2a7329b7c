//! Supports a job (the user's command that `hold` runs) that is configured with libpq's `sslnegotiation=direct`.
//!
//! The URL that `hold` gives the job for its local port has `sslmode=disable`, and libpq refuses that combination. So
//! the setting is removed from the environment, or overridden in the URL.

use crate::endpoint::variable;
use crate::locks::is_direct_postgres_service;

/// The variable that the job must not inherit. The job still gets TLS at its other servers. An option in the URL could
/// override the variable instead, but libpq before version 17 would refuse that option.
pub(in crate::hold::via) const VARIABLE: &str = "PGSSLNEGOTIATION";

/// Whether [`VARIABLE`] is `direct` in the environment of `hold`. The job's clients then insist on TLS, although they
/// ask for it with the usual SSLRequest.
pub(super) fn is_in_environment() -> bool {
    variable(VARIABLE).is_some_and(|value| value == "direct")
}

/// Overrides the setting in the URL if a service file has it. That is safe, because a client that accepts the option in
/// that file also accepts it in a URL.
pub(in crate::hold::via) fn overrule_service(local_url: String) -> String {
    let query = local_url.split_once('?').unwrap_or_default().1;
    let turns_tls_off = query.split('&').any(|option| option == "sslmode=disable");
    match turns_tls_off && variable("PGSERVICE").is_some_and(|service| is_direct_postgres_service(&service)) {
        true => local_url + "&sslnegotiation=postgres",
        false => local_url,
    }
}
