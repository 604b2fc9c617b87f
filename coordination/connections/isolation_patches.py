"""The monkeypatches that keep a project's tests away from its real data.

Every process imports this module, so it imports no library. Only `on_test_environment` and
`after_each_test` are used outside a test run, and they change nothing but Django's test tools.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any

from coordination.runtime.patches import python_patches


def on_test_environment(callback: Callable[[], None]) -> None:
    """Call `callback` when Django's `setup_test_environment()` runs, or now if it has run.

    Django sends no signal, and runners may have imported the function already. It saves its state
    on `_TestState`, which it looks up each time.
    """

    class NotifyingState:
        def __setattr__(self, name: str, value: object) -> None:
            vars(self)[name] = value
            callback()

    def patch(module: Any) -> None:
        if hasattr(module._TestState, "saved_data"):
            callback()
        else:
            module._TestState = NotifyingState()

    python_patches.after_import("django.test.utils", patch)


def after_each_test(callback: Callable[[], None]) -> None:
    """Call `callback` after each test of a `SimpleTestCase`, before its databases are reset."""

    def patch(module: Any) -> None:
        original = module.SimpleTestCase.run

        @wraps(original)
        def run(*args: Any, **kwargs: Any) -> Any:
            try:
                return original(*args, **kwargs)
            finally:
                callback()

        module.SimpleTestCase.run = run

    python_patches.after_import("django.test.testcases", patch)


def before_database_access(check: Callable[[Any], None]) -> None:
    """Call `check(connection)` before any Django connection connects or creates a cursor.

    `ensure_connection()` would not do, because the test runners replace it.
    """
    from django.db.backends.base.base import BaseDatabaseWrapper

    def checked(original: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(original)
        def method(connection: Any, *args: Any, **kwargs: Any) -> Any:
            check(connection)
            return original(connection, *args, **kwargs)

        return method

    for name in ("connect", "_cursor"):
        setattr(BaseDatabaseWrapper, name, checked(getattr(BaseDatabaseWrapper, name)))


def choose_task_producers(choose: Callable[[Any, str], Any]) -> None:
    """Publish each Celery task with `choose(producer, task_name)`. A route cannot name a broker."""

    def patch(module: Any) -> None:
        original = module.AMQP._create_task_sender

        @wraps(original)
        def create_task_sender(amqp: Any) -> Callable[..., Any]:
            send = original(amqp)

            def send_task_message(producer: Any, name: str, *args: Any, **options: Any) -> Any:
                return send(choose(producer, name), name, *args, **options)

            return send_task_message

        module.AMQP._create_task_sender = create_task_sender

    python_patches.after_import("celery.app.amqp", patch)
