"""Configures Django's default e-mail backend, in the settings that the installed version reads."""

import django


def mail_settings(backend, **options):
    """Return the settings for a backend's dotted path, or for a name such as "smtp"."""
    path = backend if "." in backend else f"django.core.mail.backends.{backend}.EmailBackend"
    if django.VERSION >= (6, 1):
        return {"MAILERS": {"default": {"BACKEND": path, "OPTIONS": options}}}
    return {"EMAIL_BACKEND": path} | {f"EMAIL_{key.upper()}": it for key, it in options.items()}


def use_mail_backend(settings, backend, **options):
    for name, value in mail_settings(backend, **options).items():
        setattr(settings, name, value)
