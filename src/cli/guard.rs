//! `fencegate guard`: prints the SQL or the migration that installs or removes a table's *guard*: triggers that
//! refuse a change of a row without that row's token. The command connects to nothing.

use super::error::{CliError, print};
use crate::setup::guard::{GuardMigration, GuardPolicy, RowPattern, SqlProduct, TableGuard, TableName};

#[derive(clap::Args)]
pub(super) struct GuardArgs {
    /// The kind of server.
    #[arg(value_enum)]
    database: DatabaseArg,
    /// TABLE or SCHEMA.TABLE, in the case that the catalogue has. Put double quotes around a name with a dot.
    table: TableName,
    /// The name of a row's lock, with columns in braces: order/{id}. For a binary key, write {id:hex} or {id:uuid}.
    pattern: RowPattern,
    /// A new row needs its lock too.
    #[arg(long)]
    inserts: bool,
    /// Remove the table's guard.
    #[arg(long)]
    remove: bool,
    /// What is printed.
    #[arg(long, value_enum, default_value = "sql")]
    format: MigrationFormat,
    /// The migration before this one: APP.NAME for Django, a revision for Alembic.
    #[arg(long, value_name = "MIGRATION")]
    after: Option<String>,
}

#[derive(clap::ValueEnum, Clone, Copy)]
enum DatabaseArg {
    #[value(alias = "postgresql")]
    Postgres,
    Mysql,
    Mariadb,
}

#[derive(clap::ValueEnum, Clone, Copy)]
enum MigrationFormat {
    /// For psql, mysql and Flyway.
    Sql,
    /// A migration of Django, with both directions.
    Django,
    /// A revision of Alembic, with both directions.
    Alembic,
}

pub(super) fn run(arguments: GuardArgs) -> Result<(), CliError> {
    let product = match arguments.database {
        DatabaseArg::Postgres => SqlProduct::Postgres,
        DatabaseArg::Mysql => SqlProduct::Mysql,
        DatabaseArg::Mariadb => SqlProduct::Mariadb,
    };
    let guard = TableGuard {
        table: arguments.table,
        policy: GuardPolicy {
            pattern: arguments.pattern,
            covers_inserts: arguments.inserts,
        },
    };
    let mut migration = GuardMigration::installing(product, &guard);
    if arguments.remove {
        migration.reverse();
    }
    print(&match (arguments.format, arguments.after.as_deref()) {
        (MigrationFormat::Sql, None) => migration.sql(),
        (MigrationFormat::Sql, Some(_)) => {
            return Err(CliError::usage("--after needs --format django or alembic"));
        }
        (MigrationFormat::Django, after) => migration.django(after.map(app_and_name).transpose()?),
        (MigrationFormat::Alembic, after) => migration.alembic(after),
    })
}

fn app_and_name(text: &str) -> Result<(&str, &str), CliError> {
    text.trim_end_matches(".py")
        .split_once('.')
        .ok_or_else(|| CliError::usage("for Django, --after needs APP.NAME, for example shop.0001_initial"))
}
