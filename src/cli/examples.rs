//! The examples that `--help` and the manual pages show.

use clap::Command;

/// Gives each command's help the first examples that begin with that command's name.
pub(super) fn add_to(command: Command) -> Command {
    with_examples(command, "")
}

/// Adds the examples to `command` and its subcommands. `before` has the names of its parent commands.
fn with_examples(command: Command, before: &str) -> Command {
    let words = format!("{before}{} ", command.get_name());
    let own = EXAMPLES
        .lines()
        .filter(|line| format!("{line} ").starts_with(&words));
    let own = Vec::from_iter(own.take(EXAMPLES_MAX));
    let command = command.mut_subcommands(|below| with_examples(below, &words));
    let title = match own.len() {
        0 => return command,
        1 => "Example:",
        _ => "Examples:",
    };
    let rest = command.get_after_help().map(|text| format!("\n\n{text}"));
    command.after_help(format!(
        "{title}\n  {}{}",
        own.join("\n  "),
        rest.unwrap_or_default()
    ))
}

const EXAMPLES_MAX: usize = 3;
/// One example in each line. The first three lead from an unprotected store to a protected job.
const EXAMPLES: &str = "\
fencegate init --strict --name nightly postgres://job@db/app
fencegate serve
fencegate hold -f /srv/nightly/nightly.yaml
fencegate hold --strict --exact --lock etcd://locks:2379 --name nightly --via DATABASE_URL=postgres://job@gate:5433/app -- ./job
fencegate hold --try --lock redis://locks --name backup --no-via -- ./backup
fencegate status -f /srv/nightly/nightly.yaml --max-age 26h
fencegate status --lock redis://locks --name backup
fencegate init --service --name nightly --jobs 10.0.0.11,10.0.0.12 postgres://job@db/app
fencegate init --add --name billing --jobs 10.0.0.13 http://store:9000/reports/billing
fencegate serve -c /etc/fencegate/fencegate.yaml
fencegate traffic
fencegate traffic --suggest
fencegate traffic --admin gate-1:9901 --admin gate-2:9901 --token-file admin.token
fencegate check -c new.yaml --against fence.yaml
fencegate explain PUT /orders/7 --token 34
fencegate schema --as reference
fencegate fences list
fencegate fences show order/7
fencegate fences waiting
fencegate fences gates
fencegate fences raise order/7 35
fencegate fences reset order/7 12 --reason made-up-token
fencegate fences floors
fencegate fences reset-floor 'order/*' 12 --reason made-up-token
fencegate fences reset-service jobs --reason restored
fencegate fences audit
fencegate fences history order/7 --log gate.log
fencegate reload -c fence.yaml
fencegate health --ready
fencegate lock-down
fencegate lock-down --undo postgres
fencegate guard postgres orders 'order/{id}' > V2__guard.sql
fencegate verify -f nightly.yaml --store postgres://job@db/app
fencegate verify --strict --lock etcd://locks:2379 --name nightly --via DATABASE_URL=postgres://job@gate:5433/app --store postgres://job@db/app
fencegate bypass --store postgres://job@db/app
fencegate store inspect -c fence.yaml
fencegate store export -c old.yaml marks.jsonl
fencegate store import -c new.yaml marks.jsonl
fencegate store identify -c fence.yaml
fencegate store create -c fence.yaml
fencegate store adopt -c fence.yaml --reason restored
fencegate generate completions bash
fencegate generate man man1
fencegate demo";

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::EXAMPLES;

    #[test]
    fn each_example_has_valid_arguments() {
        for line in EXAMPLES
            .lines()
            .filter(|line| cfg!(feature = "demo") || !line.ends_with("demo"))
        {
            let words = line.split(' ').take_while(|word| *word != ">");
            let parsed =
                super::super::command().try_get_matches_from(words.map(|word| word.trim_matches('\'')));
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }

    #[test]
    fn each_command_shows_an_example() {
        fn check(command: &Command) {
            let text = command.get_after_help().map(ToString::to_string);
            assert!(
                text.is_some_and(|text| text.starts_with("Example")),
                "{}",
                command.get_name()
            );
            command
                .get_subcommands()
                .filter(|below| !below.is_hide_set())
                .for_each(check);
        }
        check(&super::super::command());
    }
}
