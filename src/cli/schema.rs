//! `fencegate schema`: prints the descriptions that are made from the keys of the configuration and of a job's file.

use super::failed::{Failed, print};
use crate::config;
use crate::protocols::PROTOCOLS;

/// The arguments of `fencegate schema`.
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// What is printed.
    #[arg(long = "as", value_enum, default_value = "json-schema")]
    form: Form,
}

#[derive(clap::ValueEnum, Clone, Copy)]
enum Form {
    /// A JSON Schema, for editors.
    JsonSchema,
    /// Every key with its meaning and default, in Markdown.
    Reference,
    /// A configuration with every key.
    Example,
    /// Every key of a job's file with its meaning, in Markdown.
    JobReference,
}

/// Prints it.
pub(super) fn run(arguments: &Arguments) -> Result<(), Failed> {
    print(&match arguments.form {
        Form::JsonSchema => config::json_schema(PROTOCOLS),
        Form::Reference => config::reference(PROTOCOLS),
        Form::Example => config::example(PROTOCOLS),
        Form::JobReference => super::job::reference(),
    })
}
