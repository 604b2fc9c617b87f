"""Every public name can be imported."""

import pkgutil
from importlib import import_module

import pytest

import coordination

PACKAGES = [
    f"coordination.{each.name}"
    for each in pkgutil.iter_modules(coordination.__path__)
    if each.ispkg
]


@pytest.mark.parametrize("name", ["coordination", *PACKAGES])
def test_every_exported_name_can_be_imported(name):
    package = import_module(name)

    assert [each for each in getattr(package, "__all__", ()) if not hasattr(package, each)] == []


def test_unknown_name_raises_attribute_error():
    with pytest.raises(AttributeError, match="no_such_name"):
        _ = coordination.no_such_name
