"""Encryption of single values, and the settings that control it."""

from base64 import b64encode, urlsafe_b64encode

import pytest

from coordination import DecryptionFailed
from coordination.kernel.settings.parser import SettingsError, parse_settings
from coordination.security import encryption

pytestmark = pytest.mark.cases(oldest="all")

OLD, NEW = b64encode(b"\xfb" * 32).decode(), b64encode(b"n" * 32).decode()
FORMS = [
    pytest.param(encryption.encrypt_bytes, encryption.decrypt_bytes, b"marker", id="bytes"),
    pytest.param(encryption.encrypt_bytes, encryption.decrypt_bytes, b"", id="empty"),
    pytest.param(encryption.encrypt_json, encryption.decrypt_json, {"a": "marker é"}, id="json"),
]


@pytest.fixture
def use_keys(settings):
    def use(keys, **options):
        settings.COORDINATION = {"ENCRYPTION": {"KEYS": keys, **options}}

    return use


@pytest.mark.parametrize(("encrypt", "decrypt", "value"), FORMS)
def test_old_and_clear_values_open_after_rotation(use_keys, encrypt, decrypt, value):
    use_keys({"old": OLD})
    stored = encrypt(value, "queue:a")
    use_keys({"new": NEW, "old": OLD})

    assert "marker" not in repr(stored)
    assert decrypt(stored, "queue:a") == decrypt(value, "queue:a") == value
    keys = [encryption.key_id_of(each) for each in (value, stored, encrypt(value, "queue:a"))]
    assert keys == [None, "old", "new"]


@pytest.mark.parametrize(("encrypt", "decrypt", "value"), FORMS)
@pytest.mark.parametrize(
    ("keys", "context"),
    [({"old": OLD}, "queue:b"), ({"new": NEW}, "queue:a"), ({"old": NEW}, "queue:a")],
    ids=["other context", "missing key", "wrong key"],
)
def test_value_needs_its_key_and_context(use_keys, encrypt, decrypt, value, keys, context):
    use_keys({"old": OLD})
    stored = encrypt(value, "queue:a")
    use_keys(keys)

    with pytest.raises(DecryptionFailed, match="'old'"):
        decrypt(stored, context)


def test_any_changed_byte_after_the_prefix_is_detected(use_keys):
    use_keys({"old": OLD})
    stored = encryption.encrypt_bytes(b"marker", "cache:a")

    for index in range(len(encryption.BYTES_PREFIX), len(stored)):
        for damaged in (stored[:index], stored[:index] + bytes([stored[index] ^ 1])):
            with pytest.raises(DecryptionFailed):
                encryption.decrypt_bytes(damaged, "cache:a")


class CipherOfOpenSsl34:
    """Treats empty values as OpenSSL 3.4 does, whichever version is installed."""

    def __init__(self, real):
        self.real = real

    def encrypt(self, nonce, data, associated):
        if not data:
            raise ValueError("data must not be zero length")
        return self.real.encrypt(nonce, data, associated)

    def decrypt(self, nonce, data, associated):
        return b"" if data == bytes(16) else self.real.decrypt(nonce, data, associated)


@pytest.fixture
def old_openssl(use_keys, monkeypatch):
    use_keys({"old": OLD})
    cipher = CipherOfOpenSsl34(encryption.cipher("old"))
    monkeypatch.setattr(encryption, "cipher", lambda _: cipher)


@pytest.mark.parametrize("value", [b"", b"\xff"])
def test_short_value_of_an_old_openssl_opens_everywhere(old_openssl, monkeypatch, value):
    stored = encryption.encrypt_bytes(value, "cache:a")

    assert encryption.decrypt_bytes(stored, "cache:a") == value
    monkeypatch.undo()
    assert encryption.decrypt_bytes(stored, "cache:a") == value
    with pytest.raises(DecryptionFailed):
        encryption.decrypt_bytes(stored, "cache:b")


def test_zeros_do_not_pass_for_an_empty_value(old_openssl):
    with pytest.raises(DecryptionFailed):
        encryption.decrypt_bytes(encryption.BYTES_PREFIX + b"old:" + bytes(28), "cache:a")


def test_keys_can_be_deployed_before_they_encrypt(use_keys):
    use_keys({"old": OLD})
    stored = encryption.encrypt_json(1, "queue:a")
    use_keys({"old": OLD}, ENCRYPT="no")

    assert encryption.encrypt_json(2, "queue:a") == 2
    assert encryption.decrypt_json(stored, "queue:a") == 1


@pytest.mark.parametrize("typed", [f"{OLD}\n", OLD[:-1], urlsafe_b64encode(b"\xfb" * 32).decode()])
def test_key_is_accepted_in_any_base64_spelling(typed):
    parsed = parse_settings({"ENCRYPTION": {"KEYS": {1: typed}}})

    assert parsed.encryption.keys == {"1": b"\xfb" * 32}


@pytest.mark.parametrize("keys", [None, {}, NEW, {"a": NEW * 2}, {"a:b": NEW}, {NEW: NEW}])
def test_invalid_key_is_refused_without_showing_it(keys):
    with pytest.raises(SettingsError, match="KEYS") as raised:
        parse_settings({"ENCRYPTION": {"KEYS": keys}})

    assert NEW[:20] not in str(raised.value)
