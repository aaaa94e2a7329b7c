"""Django imports this module by its name, before any model."""

# The backends' modules can't be imported before this one.
import django.db.models
from django.apps import AppConfig

from .._patch import require_version
from ._connections import install
from ._instances import watch_instances

require_version("Django", django.__version__, (4, 1))
# Before the models, because a tool such as FieldTracker keeps the methods that a model has at its definition.
watch_instances()


class FencegateConfig(AppConfig):
    name = "fencegate.django"
    label = "fencegate"

    def ready(self) -> None:
        install()
