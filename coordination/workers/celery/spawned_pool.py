"""Makes Celery's prefork pool start new interpreters, on a system where a fork is unsafe."""

import os
from collections.abc import Callable
from importlib import import_module
from typing import Any

from coordination.base.celery_api import application
from coordination.connections.project_snapshot import ProjectSnapshot
from coordination.runtime.children.spawner import LOAD_S
from coordination.runtime.patches import python_patches


def install(app: Any, load_app: Callable[[], Any]) -> None:
    """Make each process of the pool set Django up, and get its Celery app from `load_app`."""
    # Celery has a setting for this only from version 5.7.
    import_module("billiard").set_start_method("spawn", force=True)
    application.set_defaults(app, {"worker_proc_alive_timeout": LOAD_S})
    # Celery would send a copy of the app, which lacks the tasks of autodiscovery and our hooks.
    recipe = (_load, (ProjectSnapshot.capture(), load_app))
    import_module("billiard.reduction").register(type(app), lambda _: recipe)
    python_patches.hide_main_script()


def _load(project: ProjectSnapshot, load_app: Callable[[], Any]) -> Any:
    project.restore()
    app = load_app()
    os.environ["FORKED_BY_MULTIPROCESSING"] = "1"  # Celery's name for "this is a new interpreter"
    return app
