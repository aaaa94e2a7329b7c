//! `fencegate schema`: prints a JSON Schema, a reference or an example of the configuration, or the reference of a
//! job's file. All are generated from the definitions of the keys.

use super::error::{CliError, print};
use crate::config;
use crate::protocols::PROTOCOLS;

/// The arguments of `fencegate schema`.
#[derive(clap::Args)]
pub(super) struct SchemaArgs {
    /// What is printed.
    #[arg(long = "as", value_enum, default_value = "json-schema")]
    form: SchemaForm,
}

#[derive(clap::ValueEnum, Clone, Copy)]
enum SchemaForm {
    /// A JSON Schema, for editors.
    JsonSchema,
    /// Every key with its meaning and default, in Markdown.
    Reference,
    /// A configuration with every key.
    Example,
    /// Every key of a job's file with its meaning, in Markdown.
    JobReference,
}

/// Prints the chosen form.
pub(super) fn run(arguments: &SchemaArgs) -> Result<(), CliError> {
    print(&match arguments.form {
        SchemaForm::JsonSchema => config::json_schema(PROTOCOLS),
        SchemaForm::Reference => config::reference(PROTOCOLS),
        SchemaForm::Example => config::example(PROTOCOLS),
        SchemaForm::JobReference => super::job::reference(),
    })
}
