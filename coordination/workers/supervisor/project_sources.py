"""Reads the source of the project's modules, without importing them."""

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from django.apps import AppConfig, apps
from django.conf import settings

from coordination.kernel.decorator_uses import ModuleSource

_LIBRARIES: Final = frozenset({"django", "coordination"})
_INSTALL_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})
_IGNORED: Final = frozenset({"test", "tests", "conftest", "__pycache__", "node_modules"})
_IGNORED_IN_APP: Final = frozenset({"migrations", "management", "static", "templates", "locale"})
"""Django's folders at the top of an app. Elsewhere, a module may have any of these names."""
_OTHER_CODE: Final = ("apps.py", "models.py", "manage.py")
"""Outside the installed apps, these files mark an app that is not in use, or another project."""


def read_sources() -> list[ModuleSource]:
    """Return the modules of the installed apps, and of the project's packages beside them."""
    return _read(_files_of(apps.get_app_configs()))


def read_own_sources() -> list[ModuleSource]:
    """Return the project's modules and management commands, without those of third-party apps."""
    settings_module = settings.SETTINGS_MODULE or ""
    own_package = settings_module.partition(".")[0]
    own_apps = [app for app in apps.get_app_configs() if _is_own(app, own_package)]
    files = _files_of(own_apps)
    for app in own_apps:
        package = (*app.name.split("."), "management")
        files.update(_walk(Path(app.path, "management"), package, is_in_app=True))
    # The package of the settings need not lie beside an app.
    for folder in getattr(sys.modules.get(own_package), "__path__", ()):
        files = dict(_walk(Path(folder), (own_package,), is_in_app=False)) | files
    return _read(files)


def _is_own(app: AppConfig, own_package: str) -> bool:
    package = app.name.partition(".")[0]
    if package == own_package:
        return True
    if package in _LIBRARIES or getattr(app, "is_concord_dashboard", False):
        return False
    folder = Path(app.path)
    is_in_pip_target = any(folder.parent.glob("*.dist-info"))
    return not is_in_pip_target and _INSTALL_FOLDERS.isdisjoint(folder.parts)


def _files_of(app_configs: Iterable[AppConfig]) -> dict[Path, str]:
    files: dict[Path, str] = {}
    roots = set()
    for app in app_configs:
        parts = tuple(app.name.split("."))
        folder = Path(app.path)
        if parts[0] in _LIBRARIES:
            continue
        files.update(_walk(folder, parts, is_in_app=True))
        if _INSTALL_FOLDERS.isdisjoint(folder.parts) and folder.parts[-len(parts) :] == parts:
            roots.add(folder.parents[len(parts) - 1])
    for root in sorted(roots):
        for path, name in _walk(root, (), is_in_app=False):
            files.setdefault(path, name)
    return files


def _read(files: dict[Path, str]) -> list[ModuleSource]:
    sources = []
    for path, name in files.items():
        with suppress(OSError):
            sources.append(ModuleSource(name, path.read_bytes(), path.stem == "__init__"))
    return sources


def _walk(folder: Path, package: tuple[str, ...], *, is_in_app: bool) -> Iterator[tuple[Path, str]]:
    """Yield the path and the dotted name of each module below `folder`."""
    try:
        entries = list(os.scandir(folder))
    except OSError:
        return
    for entry in entries:
        name = entry.name.removesuffix(".py")
        if not name.isidentifier() or name in _IGNORED or name.startswith(("test_", "tests_")):
            continue
        path = Path(entry.path)
        if entry.name == "__init__.py":
            yield path, ".".join(package)
        elif path.suffix == ".py":
            yield path, ".".join((*package, name))
        elif name in _IGNORED_IN_APP and apps.is_installed(".".join(package)):
            continue
        elif entry.is_dir(follow_symlinks=False) and (is_in_app or _is_plain_package(path)):
            yield from _walk(path, (*package, name), is_in_app=is_in_app)


def _is_plain_package(folder: Path) -> bool:
    try:
        is_other = any((folder / name).exists() for name in _OTHER_CODE)
        return not is_other and (folder / "__init__.py").exists()
    except OSError:
        return False
