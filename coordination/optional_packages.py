"""The optional packages, and the error for a feature whose package is missing or does not fit.

pip enforces the bounds of an extra only if the project asks for that extra, so any version may be
installed. A feature refuses a package only if it cannot import the names that it needs. The version
number alone causes a warning at most. This module is importable from a settings module.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from django.core.exceptions import ImproperlyConfigured


class UnusablePackage(ImproperlyConfigured, ImportError):
    """A feature was used whose optional package is missing or cannot be imported."""


@dataclass(frozen=True, slots=True)
class OptionalPackage:
    """A package with its supported versions, and the extra that installs it."""

    name: str
    versions: str
    extra: str | None

    @property
    def requirement(self) -> str:
        """The name and the bounds, as pip accepts them."""
        return self.name + self.versions

    def installed_version(self) -> str | None:
        """Return the installed version, or None, without importing the package."""
        from importlib import metadata

        try:
            return metadata.version(self.name)
        except metadata.PackageNotFoundError:
            return None

    @contextmanager
    def needed_by(self, feature: str) -> Iterator[None]:
        """Raise UnusablePackage if the block, which imports from the package, fails."""
        try:
            yield
        except Exception as error:  # a release for another Django or Python can raise anything
            if version := self.installed_version():
                problem = f"the installed {version} fails with {type(error).__name__}: {error}"
            else:
                problem = "it is not installed"
            if self.extra:
                extra = f"django-concord[{self.extra}]"
                fix = f"Run pip install '{self.requirement}', or install {extra}"
            else:
                fix = "Install it with pip's --no-deps, and then its dependencies other than Django"
            raise UnusablePackage(
                f"{feature} needs {self.requirement}, but {problem.rstrip('.')}. {fix}."
            ) from error


AMQP: Final = OptionalPackage("amqp", ">=5.3.1,<5.5", extra="rabbitmq")
AXES: Final = OptionalPackage("django-axes", ">=8,<10", extra="login-throttle")
# It requires Django < 6.1, so an extra would make pip downgrade Django.
CELERY_BEAT: Final = OptionalPackage("django-celery-beat", ">=2.8.1,<2.10", extra=None)
CHANNELS: Final = OptionalPackage("channels", ">=4.2", extra="dashboard")
CRYPTOGRAPHY: Final = OptionalPackage("cryptography", ">=45.0.1", extra="encryption")
DJANGO_TASKS: Final = OptionalPackage("django-tasks", ">=0.12,<0.13", extra="tasks")
KAZOO: Final = OptionalPackage("kazoo", ">=2.11,<2.12", extra="zookeeper")
OPENTELEMETRY: Final = OptionalPackage("opentelemetry-api", ">=1.30", extra="opentelemetry")
PROMETHEUS: Final = OptionalPackage("prometheus-client", ">=0.21", extra="metrics")
PURE_SASL: Final = OptionalPackage("pure-sasl", ">=0.6.2", extra="zookeeper-sasl")
REST_FRAMEWORK: Final = OptionalPackage("djangorestframework", ">=3.15.2,<4", extra="rest")
TENANTS: Final = OptionalPackage("django-tenants", ">=4,<4.2", extra="tenants")
