//! Makes `fencegate --help` list the commands in groups, by task. clap can only show one list, so this file writes
//! the template of that help.

use std::fmt::Write;

use clap::Command;

/// Each heading with its commands.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Commands to run a job", &["hold", "status"]),
    (
        "Commands to protect a store",
        &["init", "lock-down", "guard", "verify", "bypass"],
    ),
    ("Commands to run a gate", &["serve", "check", "reload", "health"]),
    (
        "Commands to look into a gate",
        &["fences", "traffic", "explain", "store"],
    ),
    ("Commands to learn more", &["demo", "schema", "generate"]),
];

pub(super) fn add_to(program: Command) -> Command {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in GROUPS {
        let _infallible = writeln!(template, "{header}{heading}:{header:#}");
        // A build may lack the demo.
        for subcommand in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = subcommand.get_name();
            let about = subcommand.get_about().unwrap_or_default();
            let _infallible = writeln!(template, "  {literal}{name:<9}{literal:#}  {about}");
        }
        template.push('\n');
    }
    let _infallible = write!(template, "{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_help_lists_each_public_command_once() {
        let help = super::super::command().render_help().to_string();
        for subcommand in super::super::command().get_subcommands() {
            let count = help.matches(&format!("\n  {} ", subcommand.get_name())).count();
            assert_eq!(
                count,
                usize::from(!subcommand.is_hide_set()),
                "{}",
                subcommand.get_name()
            );
        }
    }
}
