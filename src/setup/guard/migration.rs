//! The output of `fencegate guard`: the statements that install or remove a table's guard (its triggers), as plain
//! SQL, or as a migration for Django or Alembic.
//!
//! The migrations do nothing on SQLite, because applications run their tests on it. On every other database they run
//! the SQL, so a server of the wrong kind refuses it.

use super::{SqlProduct, TableGuard, fingerprint};

pub(crate) struct GuardMigration {
    product: SqlProduct,
    forward: Vec<String>,
    backward: Vec<String>,
}

impl GuardMigration {
    pub(crate) fn installing(product: SqlProduct, guard: &TableGuard) -> GuardMigration {
        GuardMigration {
            product,
            forward: product.install(guard),
            backward: product.remove(&guard.table),
        }
    }

    pub(crate) fn reverse(&mut self) {
        std::mem::swap(&mut self.forward, &mut self.backward);
    }

    pub(crate) fn sql(&self) -> String {
        let ended = |statement: &String| match self.product != SqlProduct::Postgres && statement.contains(';')
        {
            true => format!("DELIMITER //\n{statement}//\nDELIMITER ;\n"),
            false => format!("{statement};\n"),
        };
        format!(
            "-- {TITLE}\n{}",
            self.forward.iter().map(ended).collect::<String>()
        )
    }

    /// The migration for Django. `after` names the app and the migration that it depends on. Django sends each
    /// statement of a list unchanged.
    pub(crate) fn django(&self, after: Option<(&str, &str)>) -> String {
        let dependencies = match after {
            Some((app, name)) => format!(
                "[({}, {})]",
                python_string_literal(app),
                python_string_literal(name)
            ),
            None => r#"[]  # Name the last migration, as ("shop", "0001_initial")."#.into(),
        };
        format!(
            r#""""{TITLE}"""

from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.state import ProjectState

DEPENDENCIES: list[tuple[str, str]] = {dependencies}

{}


class RunGuardSQL(migrations.RunSQL):
    """Does nothing on SQLite, which has no guard."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if schema_editor.connection.vendor != "sqlite":
            super().database_forwards(app_label, schema_editor, from_state, to_state)

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        if schema_editor.connection.vendor != "sqlite":
            super().database_backwards(app_label, schema_editor, from_state, to_state)


OPERATIONS = [RunGuardSQL([*FORWARD], [*BACKWARD])]


class Migration(migrations.Migration):
    dependencies = DEPENDENCIES
    operations = OPERATIONS
"#,
            self.python_lists()
        )
    }

    pub(crate) fn alembic(&self, after: Option<&str>) -> String {
        let lists = self.python_lists();
        let down_revision = after.map_or("None  # Name the last revision.".into(), python_string_literal);
        let revision = fingerprint(&format!("{down_revision}{lists}"));
        format!(
            r#""""{TITLE}"""

from alembic import op

revision: str = "{revision}"
down_revision: str | None = {down_revision}

{lists}


def upgrade() -> None:
    run(FORWARD)


def downgrade() -> None:
    run(BACKWARD)


def run(statements: list[str]) -> None:
    if op.get_context().dialect.name == "sqlite":
        return  # SQLite has no guard.
    for statement in statements:
        # SQLAlchemy would take :name for a parameter.
        op.execute(statement.replace(":", "\\:"))
"#
        )
    }

    fn python_lists(&self) -> String {
        let entries = |statements: &[String]| {
            String::from_iter(
                statements
                    .iter()
                    .map(|one| format!("    {},\n", python_string_literal(one))),
            )
        };
        format!(
            "FORWARD = [\n{}]\nBACKWARD = [\n{}]",
            entries(&self.forward),
            entries(&self.backward)
        )
    }
}

fn python_string_literal(text: &str) -> String {
    let quotes = if text.contains('\n') { r#"""""# } else { "\"" };
    let escape = |character: char| match character {
        '\\' | '"' => format!("\\{character}"),
        '\n' | ' '..='~' => character.into(),
        _ => format!("\\U{:08x}", u32::from(character)),
    };
    format!("{quotes}{}{quotes}", text.chars().map(escape).collect::<String>())
}

const TITLE: &str = "Made by fencegate guard. Don't edit the SQL: fencegate verify compares it.";
