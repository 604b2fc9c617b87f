"""A store lists its rings."""

from coordination.membership.stores.backends import member_store


def test_a_ring_is_listed_once_it_has_a_member(using, name, made):
    store = member_store(using)
    assert name not in store.ring_names(within_s=120)[0]
    made().join("web-1")
    names, is_complete = store.ring_names(within_s=120)
    assert name in names
    assert is_complete
