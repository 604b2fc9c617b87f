"""Encrypted fenced values."""

import uuid

import pytest

from coordination import ConflictError, DecryptionFailed, StaleToken, fenced_value
from coordination.fencing import reencryption
from coordination.fencing.stores.backends import value_store
from coordination.models import UNFENCED
from tests.support.caches.encryption_keys import MARKER, UseKeys, scan_all
from tests.support.guarded.installing import _django_db_helper
from tests.support.threads import at_once

__all__ = ["_django_db_helper"]

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def value():
    value = fenced_value(uuid.uuid4().hex, using="redis")
    yield value
    value.delete(token=UNFENCED)


def test_value_is_encrypted_and_kept_without_its_key(value, use_keys: UseKeys) -> None:
    value.set(MARKER, token=5)
    assert MARKER in value_store("redis").read(value.name)[0]
    use_keys("a")
    value.set([value.get()], token=5)
    assert MARKER not in value_store("redis").read(value.name)[0]
    use_keys("b")
    with pytest.raises(DecryptionFailed):
        value.claim(6)
    use_keys("b", "a")
    assert value.get() == [MARKER]


def test_only_another_clear_value_is_a_conflict(value, use_keys: UseKeys) -> None:
    def write_elsewhere(content: object) -> None:
        at_once(lambda: fenced_value(value.name, using="redis").set(content, token=UNFENCED))

    use_keys("a")
    value.set({"b": "é", "a": 1.5}, token=5)
    write_elsewhere(value.get())
    for _ in range(2):
        value.set("second", token=5, op_id="once")
    value.set("third", token=5)
    write_elsewhere("other")
    with pytest.raises(ConflictError):
        value.set("lost update", token=5)
    assert value.get() == "other"
    at_once(lambda: fenced_value(value.name, using="redis").delete(token=UNFENCED))
    with pytest.raises(ConflictError):
        value.set("lost update", token=5)


def test_rotation_on_a_cluster_keeps_tokens_and_causes_no_conflict(
    redis_cluster, settings, use_keys: UseKeys
) -> None:
    stores = {"cluster": {"BACKEND": "redis", "LOCATION": redis_cluster.url}}
    settings.COORDINATION = {"STORES": stores, "DEFAULT": "cluster"}
    values = [fenced_value(uuid.uuid4().hex) for _ in range(40)]
    for value in values:
        value.set({"b": "é", "a": value.name}, token=5)
        value.get()
    try:
        for keys in (("a",), ("b", "a")):
            use_keys(*keys)
            total = scan_all(reencryption.locations())
            assert total.rewritten >= 40
            assert total.by_key.keys() == {keys[0]}
        use_keys("b")
        assert fenced_value(values[0].name).get() == {"b": "é", "a": values[0].name}
        for value in values:
            with pytest.raises(StaleToken):
                value.set("late", token=4)
            value.set("next", token=5)
    finally:
        for value in values:
            value.delete(token=UNFENCED)
