"""Only trusted proxies can name a client's address."""

import pytest

from coordination.kernel.settings.parser import SettingsError, parse_settings


@pytest.mark.parametrize(
    ("trusted", "peer", "header", "client"),
    [
        (None, "10.0.0.1", "192.0.2.1", "10.0.0.1"),
        (["10.0.0.0/24"], "10.0.1.1", "192.0.2.1", "10.0.1.1"),
        (["10.0.0.0/24"], "10.0.0.1", "198.51.100.1, 192.0.2.1, 10.0.0.2", "192.0.2.1"),
        ("::1, 10.0.0.1", "::ffff:10.0.0.1", "192.0.2.1:4711", "192.0.2.1"),
        (["::1"], "::1", "[2001:DB8::1]:4711", "2001:db8::1"),
        (["10.0.0.1"], "10.0.0.1", "192.0.2.1, unknown", "10.0.0.1"),
        (["10.0.0.1"], "10.0.0.1", "", "10.0.0.1"),
        (["10.0.0.1"], "", "192.0.2.1", ""),
        (["unix"], "", "198.51.100.1, 192.0.2.1", "192.0.2.1"),
    ],
)
def test_client_is_the_nearest_untrusted_address(trusted, peer, header, client):
    proxies = parse_settings({"TRUSTED_PROXIES": trusted}).trusted_proxies

    assert proxies.client_address(peer, header) == client


@pytest.mark.parametrize("value", ["*", ["0.0.0.0/0"], ["::/0"], ["nginx"], ["10.0.0.1/8"], 1, [1]])
def test_invalid_or_unlimited_trust_is_rejected(value):
    with pytest.raises(SettingsError, match="TRUSTED_PROXIES"):
        parse_settings({"TRUSTED_PROXIES": value})
