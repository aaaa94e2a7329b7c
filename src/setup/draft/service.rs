//! `fencegate init --guard`: the methods of [`ConfigDraft`] (the configuration that `init` is building) for a service
//! with a connection pool. The usual case is instead a job, which `fencegate hold` runs under one lock.
//!
//! Such a service acquires its own locks, and each transaction names its resource and its token. The *guards* are
//! triggers in the database that refuse a change of a row without that row's token.

use super::steps::options;
use super::{ConfigDraft, Yaml, shell_quote, yaml};

impl ConfigDraft {
    /// The configuration keys that give a database's rule its resource and its token. The client sends both values in
    /// fields of the kind `source`, and the names of these fields begin with `prefix`.
    pub(crate) fn database_fence(&self, resource: &str, source: &'static str, prefix: &str) -> Yaml {
        let from_client = |word| yaml! {}.with(source, format!("{prefix}{word}"));
        if self.options.guards.is_empty() {
            return yaml! { resource: resource, token: from_client("token") };
        }
        yaml! {
            scope: "transaction",
            resource: from_client("resource"),
            token: from_client("token"),
            missing: Yaml::from("pass").commented("only tables with a guard are protected"),
            forget_after: Yaml::from("1h").commented("much longer than a lock is waited for and held"),
        }
    }

    /// Adds the commands that install the guards through this listener. `client` returns a command that runs the
    /// SQL on its standard input at a host and a port.
    pub(crate) fn install_guards(
        &mut self,
        product: &str,
        listener: &str,
        client: impl Fn(&str, &str) -> String,
    ) {
        let (host, port) = listener.rsplit_once(':').expect("a listener has a port");
        let client = client(host.trim_matches(['[', ']']), port);
        for (table, pattern) in &self.options.guards {
            let words = [table.to_string(), pattern.to_string()];
            let end_of_options = if words.iter().any(|word| word.starts_with('-')) {
                " --"
            } else {
                ""
            };
            let words = words.map(|word| shell_quote(&word)).join(" ");
            self.steps.guards.push(format!(
                "    fencegate guard {product}{end_of_options} {words} | {client}"
            ));
        }
    }

    /// The printed steps from 2 on. The guards come after the lock-down (which closes the store to direct writes), because
    /// the lock-down renames the account under which MySQL runs a trigger.
    pub(super) fn steps_of_service(&self) -> String {
        let steps = &self.steps;
        let guards = self.options.guards.iter().map(|(table, pattern)| {
            let value = format!("{table}={pattern}");
            format!(
                " --guard{}{}",
                if value.starts_with('-') { '=' } else { ' ' },
                shell_quote(&value)
            )
        });
        format!(
            "\n2. Let the service send the tokens of one lock service, as docs/pools.md shows. Give its pool the gate's address:\n    \
             export {}\n\
             \n3. {}\n\
             \n4. Guard the tables, or a write that forgets its lock passes. Put this SQL into a migration, or run it on \
             a host of the service:\n{}\n\
             \n5. Verify, on a host of the service, with its passwords, and with its lock service in LOCK_URL:\n    \
             fencegate verify --strict --lock \"$LOCK_URL\" --name fencegate-verify{}{}{}",
            shell_quote(&steps.vias.concat()),
            self.lock_down_step(),
            steps.guards.join(" &&\n"),
            options("--via", &steps.vias),
            options("--store", &steps.stores),
            guards.collect::<String>(),
        )
    }
}
