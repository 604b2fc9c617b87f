"""Watching for an import must not break it, whichever other import hooks a project has."""

import importlib.util
import sys
from types import SimpleNamespace

import pytest

from coordination.runtime.patches.python_patches import after_import

NAME = "watched_module"


@pytest.fixture
def imported(tmp_path, monkeypatch):
    """Watch for a new module, and return the list that the callback adds it to."""
    (tmp_path / f"{NAME}.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    modules = []
    after_import(NAME, modules.append)
    yield modules
    sys.modules.pop(NAME, None)


def test_finder_of_the_old_protocol_does_not_break_the_import(imported):
    sys.meta_path.insert(1, SimpleNamespace(find_module=lambda *_: None))

    assert [importlib.import_module(NAME)] == imported


def test_finder_that_asks_all_others_does_not_break_the_import(imported):
    class Delegating:
        def find_spec(self, *args):
            specs = (finder.find_spec(*args) for finder in sys.meta_path if finder is not self)
            return next(filter(None, specs), None)

    sys.meta_path.insert(1, Delegating())

    assert [importlib.import_module(NAME)] == imported


def test_import_is_noticed_after_a_mere_search(imported):
    importlib.util.find_spec(NAME)

    assert [importlib.import_module(NAME)] == imported
