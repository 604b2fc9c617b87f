"""The system checks for encryption at rest."""

import sys

import pytest
from cryptography.exceptions import UnsupportedAlgorithm

from coordination.health.checks.encryption import check_cipher
from coordination.kernel.settings.parser import SettingsError, parse_settings
from tests.support.security.key_rotation import KEYS

AEAD = "cryptography.hazmat.primitives.ciphers.aead"
PEERS = {"shop": {"1": "s" * 32}}


def ids(check):
    return [message.id for message in check(None)]


@pytest.mark.parametrize("module", [AEAD, "cryptography.exceptions"])
def test_missing_package_is_an_error_only_with_keys(settings, monkeypatch, module):
    monkeypatch.setitem(sys.modules, module, None)
    settings.COORDINATION = {}
    assert ids(check_cipher) == []
    settings.COORDINATION = {"ENCRYPTION": {"KEYS": KEYS, "ENCRYPT": False}}
    assert ids(check_cipher) == ["concord.E210"]


def test_missing_cipher_is_an_error(settings, monkeypatch):
    def unsupported(key):
        raise UnsupportedAlgorithm("AES-GCM-SIV is not supported by this version of OpenSSL")

    monkeypatch.setattr(f"{AEAD}.AESGCMSIV", unsupported)
    settings.COORDINATION = {"ENCRYPTION": {"KEYS": KEYS}}

    assert ids(check_cipher) == ["concord.E210"]


def test_unknown_peer_is_rejected():
    with pytest.raises(SettingsError, match="'shpo'"):
        parse_settings({"ENCRYPTION": {"KEYS": KEYS, "PEERS": ["shpo"]}, "PEERS": PEERS})
