"""A Saga or TCC class must say whether it is `external`."""

import pytest

from coordination import TCC, InvalidArgument, Saga
from coordination.transactions.participants import registry

pytestmark = pytest.mark.parametrize("base", [Saga, TCC])


class Steps:
    def action(self, ctx): ...

    compensate = reserve = confirm = cancel = action


@pytest.fixture(autouse=True)
def empty_registry(monkeypatch):
    monkeypatch.setattr(registry, "_registry", {})


@pytest.mark.parametrize("body", [{}, {"external": None}, {"external": "False"}, {"external": 1}])
def test_class_without_a_choice_is_rejected_with_both_lines(base, body):
    with pytest.raises(InvalidArgument, match=r"(?s)Charge.*external = True.*external = False"):
        type("Charge", (Steps, base), {"name": "card.charge", **body})

    assert not registry.project_participants()


def test_base_without_a_name_leaves_the_choice_to_its_subclasses(base):
    abstract = type("Abstract", (Steps, base), {})

    with pytest.raises(InvalidArgument, match="must say"):
        type("Charge", (abstract,), {"name": "card.charge"})


@pytest.mark.parametrize("external", [True, False])
def test_choice_is_inherited_from_a_base_or_a_mixin(base, external):
    abstract = type("Abstract", (Steps, base), {"external": external})
    mixin = type("Mixin", (Steps,), {"external": external})

    type("FromBase", (abstract,), {"name": "from.base"})
    type("FromMixin", (base, mixin), {"name": "from.mixin"})

    assert [entry.external for entry in registry.project_participants()] == [external, external]
