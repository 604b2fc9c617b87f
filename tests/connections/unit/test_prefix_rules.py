"""A store's PREFIX is validated, and reaches only the keys of a Redis command."""

import pytest

from coordination.connections.redis.slots import with_prefix
from coordination.kernel.settings.stores import parse_stores
from coordination.kernel.settings.validators import SettingsError


def prefix_of(typed, **entry):
    entry = entry or {"LOCATION": "redis://127.0.0.1:1/1"}
    return parse_stores({"store": entry | {"PREFIX": typed}}, "STORES", None)["store"].prefix


def test_a_separator_is_optional():
    assert [*map(prefix_of, ["shop", " shop:", "/shop", None])] == ["shop", "shop", "shop", ""]


@pytest.mark.parametrize("typed", ["", "a:b", "a b", "{a}", "a*", "é", "a" * 33, "concord:", 5])
def test_invalid_prefix_is_rejected(typed):
    with pytest.raises(SettingsError, match=r"\['PREFIX'\] is .*1 to 32 characters"):
        prefix_of(typed)


def test_a_database_takes_no_prefix():
    with pytest.raises(SettingsError, match="its own database"):
        prefix_of("shop", BACKEND="database")


@pytest.mark.parametrize(
    "sent",
    [
        "SET p:concord:a concord:a",
        "EVALSHA sha 2 p:a p:b concord:c",
        "EVAL source 0 a",
        "MGET p:a p:b",
        "BLPOP p:a 5",
        "XREAD COUNT 1 STREAMS p:a p:b 0 0",
        "SCAN 0 MATCH p:* COUNT 5",
        "CONFIG GET save",
    ],
)
def test_only_keys_get_the_prefix(sent):
    assert with_prefix("p:", sent.replace("p:", "").split()) == tuple(sent.split())
