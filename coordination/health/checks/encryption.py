"""System checks for encryption at rest."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Error, register
from django.core.exceptions import ImproperlyConfigured

from coordination.health.checks.registration import TAG, with_settings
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
