"""The owner of a key can be looked up, whichever change comes between the two reads."""

import pytest


def test_owner_is_found_after_it_has_left(made):
    pollers = made()
    pollers.join("a", data={"address": "10.0.0.7"})
    ring = pollers.ring()

    pollers.leave()
    pollers.join("b")

    assert list(pollers.members()) == list(pollers.ring().members) == ["b"]
    assert "a" not in pollers.members()
    assert pollers.members().get("a") is None
    assert pollers.members()[ring.owner("key")].data == {"address": "10.0.0.7"}


def test_owner_is_found_until_the_next_lookup_if_only_its_name_is_kept(made):
    pollers = made()
    pollers.join("a")
    owner = pollers.ring().owner("key")

    pollers.leave()

    assert pollers.members()[owner].name == "a"
    pollers.ring()
    with pytest.raises(KeyError):
        pollers.members()[owner]


def test_owner_is_found_in_members_that_were_read_before_it_joined(made):
    pollers = made()
    members = pollers.members()

    pollers.join("a")

    assert members[pollers.ring().owner("key")].name == "a"
