"""The Django project of these tests. It has a database for each store and way."""

import os

import django
from django.apps import apps
from django.conf import settings
from django.db import connections
from world import WITHOUT_GUARD

urlpatterns = []


def set_up(world):
    databases = {name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for name in ("default", "notes")}
    for store, backend in (("postgres", "postgresql"), ("mysql", "mysql")):
        login = {"ENGINE": f"django.db.backends.{backend}", "HOST": "127.0.0.1", "NAME": "shop", "USER": "app", "PASSWORD": "secret"}
        for way in ("pass", "deny", "direct", "observe", "relay"):
            databases[f"{store}-{way}"] = login | {"PORT": world.port[store, way]}
        databases[f"{store}-plain"] = databases[f"{store}-direct"] | {"OPTIONS": WITHOUT_GUARD[store]}
        databases[f"{store}-test"] = dict(databases[f"{store}-direct"])
        databases[f"{store}-manual-pass"] = databases[f"{store}-pass"] | {"AUTOCOMMIT": False}
        databases[f"{store}-manual"] = databases[f"{store}-deny"] | {"AUTOCOMMIT": False}
    pool = {"pool": {"min_size": 1}, "server_side_binding": True} if os.environ.get("DJANGO_DRIVER") != "psycopg2" else {}
    databases["postgres-special"] = databases["postgres-deny"] | {"OPTIONS": pool | {"isolation_level": 3}, "CONN_HEALTH_CHECKS": True}
    databases["mysql-special"] = databases["mysql-deny"] | {"OPTIONS": {"isolation_level": "repeatable read"}}
    installed = ["fencegate.django", "django.contrib.postgres", "bank"]
    unfenced = ["notes", "postgres-plain", "mysql-plain"]
    settings.configure(DATABASES=databases, INSTALLED_APPS=installed, FENCEGATE_UNFENCED=unfenced, ROOT_URLCONF=__name__, SECRET_KEY="test")
    django.setup()
    yield
    connections.close_all()
    connections["postgres-special"].close_pool()


def orders(db, model="Order"):
    return apps.get_model("bank", model).objects.using(db)


def pay(db, row):
    order = orders(db).get(id=row.id)
    order.paid += 1
    order.save()


def run(db, sql):
    with connections[db].cursor() as cursor:
        cursor.execute(sql)
        return list(cursor) if cursor.description else None
