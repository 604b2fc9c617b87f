"""Parsing and comparing Redis and Sentinel URLs."""

import pytest

from coordination.connections.redis.address import identity_of, parse_sentinel_url, redis_urls_in

PLAIN = "redis+sentinel://one,two:26380/orders/1"


def test_sentinel_url_is_parsed() -> None:
    found = parse_sentinel_url(PLAIN)
    assert found is not None
    assert found.sentinels == ("redis://one:26379/", "redis://two:26380/")
    assert (found.service, found.location) == ("orders", "redis://orders/1")


def test_sentinel_options_are_separate_from_the_servers() -> None:
    found = parse_sentinel_url(
        "rediss+sentinel://shop:a%2Fb@[::1]/orders?ssl_ca_certs=ca.pem&sentinel_password=c%40d"
    )
    assert found is not None
    assert found.location == "rediss://shop:a%2Fb@orders/?ssl_ca_certs=ca.pem"
    assert found.sentinels == ("rediss://:c%40d@[::1]:26379/?ssl_ca_certs=ca.pem",)


def test_sentinel_hosts_may_mix_ipv6_and_names() -> None:
    found = parse_sentinel_url("redis+sentinel://one,[::1]:26380,[::2]/orders")
    assert found is not None
    assert found.sentinels == ("redis://one:26379/", "redis://[::1]:26380/", "redis://[::2]:26379/")


def test_identity_ignores_the_order_of_sentinels() -> None:
    assert identity_of(PLAIN) == identity_of("redis+sentinel://two:26380,one:26379/orders/1")
    assert identity_of(PLAIN) != identity_of("redis+sentinel://one,two:26380/orders/2")
    assert identity_of(PLAIN) != identity_of("redis+sentinel://one,two:26380/stock/1")


@pytest.mark.parametrize("location", ["redis+sentinel://one", "redis+sentinel://one,,two/orders"])
def test_a_url_of_sentinels_without_a_service_or_with_an_empty_host_is_refused(
    location: str,
) -> None:
    with pytest.raises(ValueError, match=r"redis\+sentinel://HOST"):
        parse_sentinel_url(location)


def test_plain_url_has_no_sentinels() -> None:
    assert parse_sentinel_url("redis://host/1") is None


def test_url_list_is_split_but_sentinel_hosts_are_not() -> None:
    assert redis_urls_in("redis://one/1,redis://two/1") == ["redis://one/1", "redis://two/1"]
    assert redis_urls_in(PLAIN) == [PLAIN]
