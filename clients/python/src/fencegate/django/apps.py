"""Django finds this module by its name."""

from django.apps import AppConfig

from ._connections import install


class FencegateConfig(AppConfig):
    name = "fencegate.django"
    label = "fencegate"

    def ready(self) -> None:
        install()
