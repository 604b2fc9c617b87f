"""System checks for encryption at rest."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Error, Tags, Warning, register  # noqa: A004
from django.core.exceptions import ImproperlyConfigured

from coordination.checks.registration import TAG, with_settings
from coordination.kernel.settings.values import Settings
from coordination.security import encryption

_INSTALL_HINT = (
    "Concord needs cryptography 45 or later, built with OpenSSL 3.2 or later, as its wheels are. "
    "Run: pip install --upgrade 'django-concord[encryption]'"
)


@register(TAG)
@with_settings
def check_cipher(settings: Settings) -> Iterator[CheckMessage]:
    """Check that the cipher is available if encryption keys are configured (E210)."""
    if settings.encryption.keys and (problem := _cipher_problem(settings)):
        yield Error(
            f"COORDINATION['ENCRYPTION'] is set, but {problem}.",
            hint=_INSTALL_HINT,
            id="concord.E210",
        )


@register(TAG, Tags.security, deploy=True)
@with_settings
def check_encryption_is_on(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if values are stored (W211) or sent to a peer (W212) in clear text."""
    if settings.encryption.current_key is None:
        yield Warning(
            "Queue messages, participant arguments, task results, cache entries and other values "
            "are stored in clear text.",
            hint="Remove COORDINATION['ENCRYPTION']['ENCRYPT'] once every process has the keys."
            if settings.encryption.keys
            else "Set COORDINATION['ENCRYPTION']['KEYS']; see docs/security/encryption.md.",
            id="concord.W211",
        )
    elif peers := sorted(settings.peers.keys() - settings.encryption.peers):
        yield Warning(
            f"Participant arguments for the peers {', '.join(peers)} pass through the broker in "
            "clear text.",
            hint="List each peer in COORDINATION['ENCRYPTION']['PEERS'] once it runs a release of "
            "Concord with encryption and has the cryptography package.",
            id="concord.W212",
        )


def _cipher_problem(settings: Settings) -> str:
    try:
        from cryptography.exceptions import UnsupportedAlgorithm

        try:
            encryption.cipher(next(iter(settings.encryption.keys)))
        except UnsupportedAlgorithm:
            return "the OpenSSL of the cryptography package lacks the cipher AES-GCM-SIV"
    except ImportError, ImproperlyConfigured:
        return "the cryptography package is missing or too old"
    return ""
