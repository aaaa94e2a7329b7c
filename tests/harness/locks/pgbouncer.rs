//! pgbouncer in front of a PostgreSQL.

use std::fs;

use super::{PASSWORD, Service, as_nobody, folder};
use crate::harness::backends::free_port;

impl Service {
    /// It knows the users `me` and `job`, and leads to the server at this port.
    pub fn pgbouncer_before(server: u16) -> Service {
        Service::pgbouncer_with(server, "ignore_startup_parameters = options, fencegate.token\n")
    }

    /// The same with these lines in its settings. Without others, it has session mode.
    pub fn pgbouncer_with(server: u16, settings: &str) -> Service {
        let (folder, port) = (folder(), free_port());
        let path = |name| folder.path().join(name).display().to_string();
        let (config, users, log) = (path("pgbouncer.ini"), path("users"), path("log"));
        fs::write(&users, format!("\"me\" \"{PASSWORD}\"\n\"job\" \"{PASSWORD}\"\n")).unwrap();
        let text = format!(
            "[databases]\n* = host=127.0.0.1 port={server}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = md5\nauth_file = {users}\nlogfile = {log}\n\
             server_tls_sslmode = disable\n{settings}"
        );
        fs::write(&config, text).unwrap();
        let begin = move || {
            let mut server = as_nobody("/usr/sbin/pgbouncer");
            server.arg(&config);
            server
        };
        Service::start(folder, port, begin)
    }

    /// What pgbouncer has logged so far.
    pub fn pgbouncer_log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap()
    }
}
