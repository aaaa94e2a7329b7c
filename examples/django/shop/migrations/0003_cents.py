"""This changes orders without their locks, so stop the older instances first."""

from django.apps.registry import Apps
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models import F

GUARD_OFF = {"postgresql": "SET LOCAL fencing.guard = 'off'", "mysql": "SET @fencing_guard = 'off'"}


def to_cents(apps: Apps, editor: BaseDatabaseSchemaEditor) -> None:
    if editor.connection.vendor != "sqlite":
        with editor.connection.cursor() as cursor:
            cursor.execute(GUARD_OFF[editor.connection.vendor])
    apps.get_model("shop", "Order").objects.update(paid=F("paid") * 100)


class Migration(migrations.Migration):
    dependencies = (("shop", "0002_guard"),)
    operations = (migrations.RunPython(to_cents, atomic=True),)
