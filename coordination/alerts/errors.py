"""The error that the webhook and e-mail senders raise when an alert is not delivered."""

from smtplib import SMTPException


class AlertNotSent(Exception):
    """The receiver did not confirm an alert.

    The message is logged and stored, so it must not contain a secret, a URL or the receiver's
    response.
    """


def describe_failure(error: BaseException) -> str:
    """Return the error's class name, with its SMTP code or OS error text if it has one.

    The error's message is left out, because it may quote a URL, a login or the server's response.
    """
    if isinstance(error, SMTPException):
        detail = getattr(error, "smtp_code", None)
    else:
        detail = error.strerror if isinstance(error, OSError) else None
    return f"{type(error).__name__} ({detail})" if detail else type(error).__name__
