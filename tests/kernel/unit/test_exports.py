"""Every public name can be imported, and an override under a former name still takes effect."""

import pkgutil
from importlib import import_module

import pytest

import coordination
from coordination.caches import WriteMigrateCache, WriteNotifyCache
from coordination.membership import Membership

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


def test_membership_calls_an_override_of_a_former_name():
    calls = []

    class Logged(Membership):
        def start_afresh(self):
            calls.append("reset")
            super().start_afresh()

    Logged("ring")

    assert calls == ["reset"]


@pytest.mark.parametrize(
    ("current", "former"),
    [
        ("tiers_class", "made_of"),
        ("bind_tiers", "stand_on"),
        ("fast_path_copies", "readable"),
        ("get_or_set_steps", "steps_to"),
    ],
)
@pytest.mark.parametrize("backend", [WriteNotifyCache, WriteMigrateCache])
def test_cache_override_applies_under_both_names(backend, current, former):
    override = object()
    mixin = type("Mixin", (), {former: override})

    assert getattr(backend, former) is getattr(backend, current)
    assert getattr(type("Old", (backend,), {former: override}), current) is override
    assert getattr(type("Mixed", (mixin, backend), {}), current) is override
    assert getattr(type("New", (backend,), {current: override}), former) is override
