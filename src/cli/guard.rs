//! `fencegate guard`: prints the migration that installs or removes the guard of a table. It connects to nothing.

use super::failed::{Failed, print};
use crate::setup::guard::{Guard, Migration, Pattern, Policy, Product, TableName};

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The kind of server.
    #[arg(value_enum)]
    database: Database,
    /// TABLE or SCHEMA.TABLE, in the case that the catalogue has. Put double quotes around a name with a dot.
    table: TableName,
    /// The name of a row's lock, with columns in braces: order/{id}. For a binary key, write {id:hex} or {id:uuid}.
    pattern: Pattern,
    /// A new row needs its lock too.
    #[arg(long)]
    inserts: bool,
    /// Remove the table's guard.
    #[arg(long)]
    remove: bool,
    /// What is printed.
    #[arg(long, value_enum, default_value = "sql")]
    format: Format,
    /// The migration before this one: APP.NAME for Django, a revision for Alembic.
    #[arg(long, value_name = "MIGRATION")]
    after: Option<String>,
}

#[derive(clap::ValueEnum, Clone, Copy)]
enum Database {
    #[value(alias = "postgresql")]
    Postgres,
    Mysql,
    Mariadb,
}

#[derive(clap::ValueEnum, Clone, Copy)]
enum Format {
    /// For psql, mysql and Flyway.
    Sql,
    /// A migration of Django, with both directions.
    Django,
    /// A revision of Alembic, with both directions.
    Alembic,
}

pub(super) fn run(arguments: Arguments) -> Result<(), Failed> {
    let product = match arguments.database {
        Database::Postgres => Product::Postgres,
        Database::Mysql => Product::Mysql,
        Database::Mariadb => Product::Mariadb,
    };
    let guard = Guard {
        table: arguments.table,
        policy: Policy {
            pattern: arguments.pattern,
            covers_inserts: arguments.inserts,
        },
    };
    let mut migration = Migration::installing(product, &guard);
    if arguments.remove {
        migration.reverse();
    }
    print(&match (arguments.format, arguments.after.as_deref()) {
        (Format::Sql, None) => migration.sql(),
        (Format::Sql, Some(_)) => return Err(Failed::wrong("--after needs --format django or alembic")),
        (Format::Django, after) => migration.django(after.map(app_and_name).transpose()?),
        (Format::Alembic, after) => migration.alembic(after),
    })
}

fn app_and_name(text: &str) -> Result<(&str, &str), Failed> {
    text.trim_end_matches(".py")
        .split_once('.')
        .ok_or_else(|| Failed::wrong("for Django, --after needs APP.NAME, for example shop.0001_initial"))
}
