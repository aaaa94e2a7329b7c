"""What needs a process of its own: the test mode, versions that can't work, and the released items."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from programs import IS_LONG

HERE = Path(__file__).resolve().parent
NOTICE = "test mode is on, so nothing is protected"


def python(*arguments, cwd=HERE, **environment):
    command = [sys.executable, "-B", *arguments]
    return subprocess.run(command, cwd=cwd, env=os.environ | environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("server", "has_library"), [("sqlite", False), ("sqlite", True), ("postgres", True)] + [("mysql", True)] * IS_LONG)
def test_tests_of_an_application_need_no_gate_and_no_lock_server(world, tmp_path, server, has_library, set_up):
    folder = shutil.copytree(HERE / "application", tmp_path / "application")
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop", "TEST": {"NAME": "shop_tests"}}
    if server != "sqlite":
        database["ENGINE"] = f"django.db.backends.{'postgresql' if server == 'postgres' else server}"
        database |= {"HOST": "127.0.0.1", "PORT": world.port[server, "direct"], "USER": "app", "PASSWORD": "secret"}
    environment = {"DATABASE": json.dumps(database), "DJANGO_SETTINGS_MODULE": "settings", "SET_UP": set_up}
    if has_library:
        environment["TEST_MODE"] = "true"
        guard = [world.program, "guard", "mariadb" if server == "mysql" else "postgres", "till_order", "order/{id}"]
        migration = subprocess.check_output([*guard, "--format", "django", "--after", "till.0001_orders"])
        (folder / "till/migrations/0002_guard.py").write_bytes(migration)
    ended = python("-m", "pytest", "--disable-plugin-autoload", "-pdjango", "-pfencegate", "checks.py", cwd=folder, **environment)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert (NOTICE in ended.stdout) == has_library


@pytest.mark.parametrize(("value", "answer"), [("true", NOTICE), ('"false"', "must be True or False")])
def test_test_mode_is_explicit_and_says_so(value, answer):
    ended = python("-m", "django", "check", "--settings", "settings", cwd=HERE / "application", DATABASE="{}", TEST_MODE=value)
    assert answer in ended.stderr


def test_test_mode_behind_a_gate_names_its_cure(world):
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "USER": "app", "PASSWORD": "secret"}
    database |= {"HOST": "127.0.0.1", "PORT": world.port["postgres", "pass"]}
    environment = {"DATABASE": json.dumps(database), "TEST_MODE": "true", "DJANGO_SETTINGS_MODULE": "settings"}
    assert "directly" in python("-m", "django", "showmigrations", cwd=HERE / "application", **environment).stderr


@pytest.mark.parametrize(
    "code",
    [
        "import django; django.__version__ = '3.2.25'; import fencegate.django.apps",
        "from django.db.models import Model; del Model.save_base; import fencegate.django.apps",
        "import sqlalchemy; sqlalchemy.__version__ = '1.4.54'; import fencegate.sqlalchemy",
        "import redis, fencegate.redis; redis.client.Pipeline._execute_pipeline = len; fencegate.redis.attach(redis.Redis())",
    ],
)
def test_version_that_cannot_work_fails_at_the_start(code):
    assert "UsageError: fencegate can't work with" in python("-c", code).stderr


def test_advised_set_up_alone_follows_no_object():
    code = """if True:
        import fencegate.django.apps, redis, sqlalchemy
        from django.db.models.base import ModelState
        from fencegate import Fences, sqlalchemy as store
        from sqlalchemy_engines import Order

        def print_hooks():
            print("__init__" in vars(ModelState), len(Order.__mapper__.class_manager.dispatch.load))

        store.attach(sqlalchemy.create_engine("mysql+pymysql://"))
        print_hooks()
        Fences.of(redis.Redis())
        print_hooks()
        Fences(len)
        print_hooks()
    """
    ended = python("-c", code)
    assert ended.stdout.split() == ["True", "1", "False", "0", "True", "1"], ended.stderr
