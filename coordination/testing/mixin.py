"""Defines the `TestCase` mixin that gives each test its own locks, counters, queues and caches."""

from typing import TYPE_CHECKING, Any
from unittest import TestCase

from coordination.testing.isolation import isolated_servers
from coordination.testing.queue_sandbox import Sandbox, sandbox

if TYPE_CHECKING:
    _Base = TestCase
else:  # test runners would collect a subclass of TestCase
    _Base = object


class ConcordTestMixin(_Base):
    """Give each test its own locks, counters, queues and caches. List it before `TestCase`."""

    concord: Sandbox
    """The test's helper for queues and tasks."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        """Reject an order of base classes in which the mixin would have no effect."""
        super().__init_subclass__(**kwargs)
        if TestCase in cls.__mro__[: cls.__mro__.index(ConcordTestMixin)]:
            raise TypeError(
                f"{cls.__name__} lists ConcordTestMixin after its TestCase, where it has no "
                f"effect. Write `class {cls.__name__}(ConcordTestMixin, TestCase)`."
            )

    @classmethod
    def setUpClass(cls) -> None:
        """Give the test class its own namespace, so that `setUpTestData` cannot touch development
        data.
        """
        cls.enterClassContext(isolated_servers())
        super().setUpClass()

    def _callSetUp(self) -> None:  # noqa: N802
        # Not `setUp`, which subclasses often override without calling `super()`.
        self.concord = self.enterContext(sandbox())
        super()._callSetUp()  # type: ignore[misc]
