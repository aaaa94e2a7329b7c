"""The arguments of `guard`, its migrations in Python, and the rights that they need."""

import runpy
import sys
from types import SimpleNamespace
from unittest import TestCase
from unittest.mock import patch

from rows import hostile_table


def django_migrates_in_both_directions(db):
    import django
    import pymysql
    from django.conf import settings
    from django.core.management import call_command
    from django.db import DatabaseError, connection

    words, change, lock = hostile_table(db)
    folder = db.site.folder / "apps/guard_app/migrations"
    folder.mkdir(parents=True)
    (folder / "__init__.py").touch()
    (folder / "0001_on.py").write_text(db.printed(*words, "--format=django"))
    (folder / "0002_off.py").write_text(db.printed(*words, "--format=django", "--remove", "--after=guard_app.0001_on"))
    sys.path.append(str(folder.parents[1]))
    pymysql.install_as_MySQLdb()
    engine = "django.db.backends." + ("postgresql" if db.is_postgres else "mysql")
    login = {"ENGINE": engine, "HOST": "127.0.0.1", "PORT": db.gate, "NAME": "shop", "USER": db.user, "PASSWORD": "secret"}
    sqlite = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(INSTALLED_APPS=["guard_app"], DATABASES={"default": login, "sqlite": sqlite})
    django.setup()
    for target in ["0002", "zero"]:
        call_command("migrate", "guard_app", "0001", verbosity=0)
        db.needs(change, lock)
        call_command("migrate", "guard_app", target, verbosity=0)
        db.expect("passes", change)
    for target in ["0002", "zero"]:
        call_command("migrate", "guard_app", target, database="sqlite", verbosity=0)
    for options in [[], ["--remove"]]:
        file = db.site.folder / "wrong.py"
        file.write_text(db.site.fencegate("guard", "mysql" if db.is_postgres else "postgres", *words, "--format=django", *options))
        [operation] = runpy.run_path(str(file))["OPERATIONS"]
        with TestCase().assertRaises(DatabaseError), connection.schema_editor() as editor:
            operation.database_forwards("guard_app", editor, None, None)


def load_revision(db, session, code):
    """Alembic's `op.execute` gives a string to `text`. This does that in its place."""
    from sqlalchemy import text

    file = db.site.folder / "revision.py"
    file.write_text(code)
    op = SimpleNamespace(execute=lambda statement: session.execute(text(statement)), get_context=lambda: session)
    with patch.dict(sys.modules, alembic=SimpleNamespace(op=op)):
        return runpy.run_path(str(file))


def a_revision_passes_through_sqlalchemy(db):
    from sqlalchemy import create_engine
    from sqlalchemy.exc import DatabaseError

    words, change, lock = hostile_table(db)
    engine = create_engine(f"postgresql+psycopg2://{db.user}:secret@127.0.0.1:{db.gate}/shop", isolation_level="AUTOCOMMIT")
    with engine.connect() as session:
        revision = load_revision(db, session, db.printed(*words, "--format=alembic", "--after=1a2b"))
        assert revision["down_revision"] == "1a2b"
        revision["upgrade"]()
        db.needs(change, lock)
        revision["downgrade"]()
        db.expect("passes", change)
        wrong = load_revision(db, session, db.site.fencegate("guard", "mysql", *words, "--format=alembic"))
        for direction in ["upgrade", "downgrade"]:
            TestCase().assertRaises(DatabaseError, wrong[direction])
    with create_engine("sqlite://").connect() as session:
        revision = load_revision(db, session, db.printed(*words, "--format=alembic"))
        revision["upgrade"]()
        revision["downgrade"]()
        assert not session.in_transaction(), "a statement was sent"
    assert "${" not in db.printed(*words), "Flyway would take it for a placeholder"


def the_stated_rights_are_enough(db):
    """The service's own account makes the changes, and the guard belongs to another one."""
    db.sql("CREATE TABLE bills (id integer PRIMARY KEY, paid integer)", "INSERT INTO bills VALUES (7, 0)")
    if db.is_postgres:
        db.site.sql("postgres", "CREATE USER migrator PASSWORD 'secret'; GRANT CREATE ON SCHEMA public TO migrator")
        db.site.sql("postgres", f"ALTER TABLE bills OWNER TO migrator; GRANT SELECT, UPDATE, DELETE ON bills TO {db.user}")

    def migrate(*words):
        ended = db.script_as("migrator", db.store, db.printed("bills", "bill/{id}", *words))
        assert ended.returncode == 0, ended.stderr

    # A second run replaces the guard.
    for _ in range(2):
        migrate()
        db.needs("UPDATE bills SET paid = 1", "bill/7")
        db.needs("DELETE FROM bills", "bill/7")
    migrate("--remove")
    db.expect("passes", "UPDATE bills SET paid = 1")


def wrong_arguments_print_no_sql(db):
    wrong = [("t", pattern) for pattern in ["", "{", "a}", "{}", "{id", "{id:x}", "a\n"]]
    wrong += [(table, "a") for table in ["a.", "a.b.c", '"a', '"a"b']]
    for words in [*wrong, ("t", "a", "--after=x"), ("t", "a", "--after=x", "--format=django")]:
        ended = db.site.attempt(db.site.program, "guard", db.product, *words)
        assert (ended.returncode, ended.stdout) == (2, ""), ended


SCENES = [django_migrates_in_both_directions, the_stated_rights_are_enough]
OF_POSTGRES = [a_revision_passes_through_sqlalchemy, wrong_arguments_print_no_sql]
