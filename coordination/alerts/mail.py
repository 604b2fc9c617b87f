"""Sends alerts through the project's e-mail backend."""

from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

from django.conf import settings as django_settings
from django.core import mail
from django.db import connections
from django.utils import translation

from coordination.alerts.content import Alert, email_body
from coordination.alerts.errors import AlertNotSent, describe_failure
from coordination.kernel.settings.values import EmailSettings
from coordination.runtime.threads import start_thread

TIMEOUTS_PER_EMAIL: Final = 3
"""The time limit for sending one e-mail, as a multiple of `ALERTS["TIMEOUT"]`.

That setting limits one reply of the mail server, and an e-mail takes several.
"""


def send(alert: Alert, addresses: EmailSettings, *, timeout_s: float) -> None:
    """E-mail the alert in the project's language.

    Raises AlertNotSent unless the e-mail backend accepts the message. A backend's timeout covers
    only single socket operations, if anything. The backend therefore runs in a thread, which is
    abandoned if sending takes too long overall.
    """
    with translation.override(django_settings.LANGUAGE_CODE):
        message = mail.EmailMessage(
            subject=alert.summary,
            body=email_body(alert),
            from_email=addresses.sender or django_settings.SERVER_EMAIL,
            to=addresses.recipients,
            headers={
                "Message-ID": f"<{alert.id}@concord.invalid>",
                "Auto-Submitted": "auto-generated",
            },
        )
    accepted: Future[int] = Future()
    start_thread(lambda: _submit(message, timeout_s, accepted), "concord-alert-mail", joined=False)
    try:
        count = accepted.result(timeout_s * TIMEOUTS_PER_EMAIL)
    except Exception as error:  # noqa: BLE001 (each backend has its own errors)
        raise AlertNotSent(describe_failure(error)) from None
    if not count:
        raise AlertNotSent("the e-mail backend reported that it sent 0 messages")


def _submit(message: mail.EmailMessage, timeout_s: float, accepted: Future[int]) -> None:
    backend = None
    try:
        backend = _backend()
        if hasattr(backend, "timeout"):
            backend.timeout = timeout_s
        backend.open()
        # Report before closing: a failed QUIT does not undo the delivery.
        accepted.set_result(backend.send_messages([message]))
    except Exception as error:  # noqa: BLE001 (reported to the waiting thread)
        accepted.set_exception(error)
    finally:
        if backend is not None:
            with suppress(Exception):
                backend.close()
        connections.close_all()  # a backend may queue the message in a database


def _backend() -> Any:
    mailers = getattr(mail, "mailers", None)  # since Django 6.1
    return mail.get_connection() if mailers is None else mailers.default
