"""Reads the library's settings."""

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from .._test_mode import use_test_mode

unfenced: set[str] = set()


def read_settings() -> None:
    aliases = getattr(settings, "FENCEGATE_UNFENCED", [])
    if isinstance(aliases, str) or not set(aliases) <= set(connections):
        raise ImproperlyConfigured(f"FENCEGATE_UNFENCED must be a list of keys of DATABASES, not {aliases!r}")
    unfenced.update(aliases)
    test_mode = getattr(settings, "FENCEGATE_TEST_MODE", False)
    # The text "false" from an environment variable must not turn the protection off.
    if not isinstance(test_mode, bool):
        raise ImproperlyConfigured(f"FENCEGATE_TEST_MODE must be True or False, not {test_mode!r}")
    if test_mode:
        use_test_mode()
