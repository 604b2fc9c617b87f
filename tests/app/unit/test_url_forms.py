"""A login, a query or an IPv6 address does not change which server a URL names."""

import pytest
from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.health.probes.store_pings import address_of


def acceptors(settings, url):
    stores = {f"a{number}": {"LOCATION": url.format(number)} for number in (1, 2, 3)}
    settings.COORDINATION = {
        "STORES": stores,
        "DEFAULT": "a1",
        "CONSENSUS": {"ACCEPTORS": list(stores)},
    }
    return conf.current().consensus.acceptors


def test_acceptors_with_passwords_are_different_servers(settings):
    assert len(acceptors(settings, "rediss://me:word@host{}/1")) == 3


@pytest.mark.parametrize("url", ["redis://host?db={}", "unix://me{}:word@/run/redis.sock"])
def test_acceptors_on_one_server_are_rejected(settings, url):
    with pytest.raises(ImproperlyConfigured, match="same server"):
        acceptors(settings, url)


def test_health_names_sentinels_with_ipv6_addresses():
    assert address_of("redis+sentinel://:word@one,[::1]:7/main/1") == "one,[::1]:7"
