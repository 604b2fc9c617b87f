"""Imports the modules in which apps declare consumers and periodic tasks.

Channels and Celery use the same module names, so an error there need not concern Concord.
"""

import logging
import traceback
from collections.abc import Iterable, Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from django.apps import apps
from django.utils.module_loading import module_has_submodule

logger = logging.getLogger(__name__)


class AppModules:
    """The module of each app in which one of Concord's decorators is used."""

    def __init__(self, name: str, *, decorator: str, exported_by: Iterable[str]) -> None:
        """`decorator` is the dotted path at which the decorator is defined."""
        self.name = name
        self._decorator_module, _, self._decorator = decorator.rpartition(".")
        exported = [f"{package}.{self._decorator}" for package in exported_by]
        self.decorator_paths = (decorator, *exported)
        self._failed: dict[str, Exception] = {}

    def load(self) -> None:
        """Import the modules. One that cannot be imported is logged once, and skipped."""
        for module in self._names():
            if module in self._failed:
                continue
            try:
                import_module(module)
            except Exception as error:  # noqa: BLE001 - importing a module can raise anything
                logger.warning("Skipping %s, which cannot be imported: %r", module, error)
                self._failed[module] = error

    def failures(self) -> dict[str, Exception]:
        """Import the modules, and return the errors by module."""
        self.load()
        return dict(self._failed)

    def load_errors(self) -> Iterator[tuple[str, Exception]]:
        """Import the modules, and yield the errors of those that use the decorator."""
        for module, error in self.failures().items():
            failing = {frame.filename for frame in traceback.extract_tb(error.__traceback__)}
            files = [*_files_of(module), *map(Path, failing - {__file__})]
            if _mention_concord(files, f"{self._decorator}("):
                yield module, error

    def decorator_errors(self) -> Iterator[tuple[str, Exception]]:
        """Import only the modules that mention Concord, and yield what the decorator raises.

        Another error must not stop `migrate`: the module may need a table or a worker's package.
        """
        for module in self._names():
            try:
                if _mention_concord(_files_of(module), self._decorator):
                    import_module(module)
            except Exception as error:  # noqa: BLE001
                frames = traceback.walk_tb(error.__traceback__)
                if self._decorator_module in {
                    frame.f_globals.get("__name__") for frame, _ in frames
                }:
                    yield module, error

    def mention_decorator(self) -> bool:
        """Return whether any of the modules seems to use the decorator, without importing it."""
        return self.mention(f"{self._decorator}(")

    def mention(self, *words: str) -> bool:
        """Return whether a source file of the modules names Concord and one of these words."""
        files = [path for name in self._names() for path in _files_of(name)]
        return any(_mention_concord(files, word) for word in words)

    def _names(self) -> list[str]:
        installed = apps.get_app_configs() if apps.models_ready else ()
        return [
            f"{app.name}.{self.name}"
            for app in installed
            if app.name != "coordination" and module_has_submodule(app.module, self.name)
        ]


CONSUMER_MODULES: Final = AppModules(
    "consumers",
    decorator="coordination.queues.declared_consumers.consumer",
    exported_by=("coordination", "coordination.queues"),
)
TASK_MODULES: Final = AppModules(
    "tasks",
    decorator="coordination.django_tasks.schedule.declarations.periodic",
    exported_by=("coordination.django_tasks",),
)


def load_declarations() -> None:
    """Import both kinds of module, because a periodic task may be reached from either."""
    CONSUMER_MODULES.load()
    TASK_MODULES.load()


def _files_of(module: str) -> list[Path]:
    spec = find_spec(module)
    if spec is None:
        return []
    paths = [Path(spec.origin)] if spec.origin else []
    for folder in spec.submodule_search_locations or ():
        paths += Path(folder).rglob("*.py")
    return paths


def _mention_concord(paths: Iterable[Path], word: str) -> bool:
    sources = (path.read_bytes() for path in paths if path.is_file())
    return any(b"coordination" in source and word.encode() in source for source in sources)
