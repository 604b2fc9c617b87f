"""Sets Django up in a new interpreter with its parent's settings, databases and test namespace.

A fork inherits all these. Without them, a test's child would change the development data.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

import django
from django.conf import ENVIRONMENT_VARIABLE, UserSettingsHolder, settings
from django.db import connections

from coordination.connections import per_test_namespace
from coordination.runtime import testmode

_CONNECTION_KEYS: Final = ("NAME", "HOST", "PORT", "USER", "PASSWORD")
"""Test runners, and fixtures that start a server, change these keys of a database in place."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectSnapshot:
    """The parts of a process's configuration that its settings module does not determine."""

    settings_module: str | None
    overrides: dict[str, Any]
    """The settings from `override_settings()` and `settings.configure()`."""
    databases: dict[str, dict[str, Any]]
    """The entries of DATABASES, reduced to `_CONNECTION_KEYS`."""
    development_names: dict[str, str]
    test_directory: Path | None
    namespace: str | None
    cache_prefixes: dict[str, Any]

    @classmethod
    def capture(cls) -> Self:
        """Read the configuration of this process."""
        module, overrides = _module_and_overrides()
        namespace = per_test_namespace.current
        caches: dict[str, Any] = settings.CACHES if namespace else {}
        return cls(
            settings_module=module,
            overrides=overrides,
            databases={
                alias: {key: entry[key] for key in _CONNECTION_KEYS}
                for alias, entry in connections.settings.items()
            },
            development_names=testmode.development_names,
            test_directory=testmode.private_directory() if testmode.active() else None,
            namespace=namespace.name if namespace else None,
            cache_prefixes={alias: entry.get("KEY_PREFIX", "") for alias, entry in caches.items()},
        )

    def restore(self) -> None:
        """Configure this new interpreter, and load the project's apps."""
        if self.settings_module is None:
            settings.configure()
        else:
            os.environ[ENVIRONMENT_VARIABLE] = self.settings_module
        if self.test_directory is not None:
            testmode.join(self.test_directory)
        for name, value in self.overrides.items():
            setattr(settings, name, value)
        testmode.development_names.update(self.development_names)
        for alias, entry in connections.settings.items():
            entry.update(self.databases[alias])
        for alias, prefix in self.cache_prefixes.items():
            settings.CACHES[alias]["KEY_PREFIX"] = prefix
        if self.namespace is not None:
            per_test_namespace.switch(per_test_namespace.Namespace(self.namespace))
        django.setup()


def _module_and_overrides() -> tuple[str | None, dict[str, Any]]:
    overrides: dict[str, Any] = {}
    layer: Any = vars(settings)["_wrapped"]
    while isinstance(layer, UserSettingsHolder):
        for name in filter(str.isupper, vars(layer)):
            overrides.setdefault(name, getattr(layer, name))
        layer = layer.default_settings
    return getattr(layer, "SETTINGS_MODULE", None), overrides
