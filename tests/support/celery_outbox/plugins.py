"""Gives a `celery` command the plugins that it would find if this checkout were installed."""

import tomllib
from importlib.metadata import distributions
from pathlib import Path

PYPROJECT = Path(__file__).resolve().parents[3] / "pyproject.toml"


def register_plugins(folder):
    """Register them for the processes that have this folder in their path."""
    if any(distributions(name="django-concord")):
        return
    plugins = tomllib.loads(PYPROJECT.read_text())["project"]["entry-points"]["celery.commands"]
    lines = ["[celery.commands]", *(f"{name} = {path}" for name, path in plugins.items())]
    (metadata := folder / "plugins-0.dist-info").mkdir()
    (metadata / "METADATA").write_text("Name: plugins\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text("\n".join(lines))
