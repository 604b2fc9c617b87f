"""The object that a project imports for each of Concord's tasks. It signs and encrypts its calls.

The task in Celery's registry never signs. A worker looks tasks up there to send the callbacks and
chains that any message names, so it would otherwise sign a forger's callback with the project's
key.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from types import MethodType
from typing import Any, Final, Never

from celery import Signature
from celery.local import Proxy

from coordination.celery_support import task_messages
from coordination.celery_support.task_messages import TaskCall
from coordination.exceptions import InvalidArgument

_REPLACED: Final = frozenset({"apply", "apply_async", "signature"})
_SHORTCUTS: Final = frozenset(
    {"delay", "s", "si", "subtask", "delay_on_commit", "apply_async_on_commit"}
)
"""The methods of a task that only call one of the replaced methods."""
_BATCHES: Final = frozenset({"chunks", "map", "starmap"})
"""The methods that put the arguments of many calls into a message for one of Celery's own tasks."""


class SigningProxy(Proxy):  # type: ignore[type-arg]
    """A proxy for a Celery task that signs and encrypts the calls made through it.

    If neither signing nor encryption is configured, it behaves like the task itself.
    """

    def __getattr__(self, name: str) -> Any:
        if name in _REPLACED and task_messages.is_enabled():
            return getattr(self, f"_protected_{name}")
        if name in _SHORTCUTS and task_messages.is_enabled():
            return MethodType(getattr(type(self._task()), name), self)
        if name in _BATCHES and task_messages.is_enabled():
            return partial(self._refuse_batch, name)
        return getattr(self._task(), name)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if not task_messages.is_enabled():
            return self._task()(*args, **kwargs)
        call = task_messages.read_own_signature(self.name, args, kwargs)
        response = self._task()(**task_messages.protect_signature(self.name, call, {}))
        return self.decrypt_response(response)

    def _protected_apply_async(
        self,
        args: Sequence[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        task_id: str | None = None,
        **options: Any,
    ) -> Any:
        call = task_messages.read_own_signature(self.name, args or (), kwargs or {})
        if self.typing:
            self.__header__(*call.args, **call.kwargs)
        encrypt = self.has_payload and not self.app.conf.task_always_eager
        return self._task().apply_async(
            **task_messages.protect_message(
                self.name, call, {**options, "task_id": task_id}, encrypt=encrypt
            )
        )

    def _protected_apply(
        self,
        args: Sequence[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Any:
        call = task_messages.read_own_signature(self.name, args or (), kwargs or {})
        options |= {"countdown": None, "eta": None}  # `apply` runs the task at once
        return self._task().apply(
            **task_messages.protect_message(self.name, call, options, encrypt=False)
        )

    def _protected_signature(
        self, args: Sequence[Any] | None = None, *more: Any, **options: Any
    ) -> Signature[Any]:
        signature: Any = type(self._task()).signature(self, args, *more, **options)
        call = TaskCall(args=signature.args, kwargs=signature.kwargs)
        signature.kwargs = task_messages.protect_signature(self.name, call, signature.options)
        signature.args = ()
        return signature  # type: ignore[no-any-return]

    def _refuse_batch(self, method: str, *_: Any, **__: Any) -> Never:
        raise InvalidArgument(
            f"{self.name} cannot be called with {method}(), because Celery would send its "
            "arguments neither signed nor encrypted. Use a group of si() signatures instead."
        )

    def _task(self) -> Any:
        return self._get_current_object()
