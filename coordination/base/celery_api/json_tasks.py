"""Declares Concord's Celery tasks, which take and return JSON and verify their messages."""

import inspect
import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from celery import shared_task

from coordination.base.celery_api import (
    authentication,
    callers,
    celery_hooks,  # noqa: F401 - installs the hook that signs
    refusals,
    rejections,
    relays,
    replays,
    senders,
    task_messages,
    task_results,
)
from coordination.base.celery_api.encrypting_proxy import EncryptingProxy
from coordination.base.celery_api.task_messages import SIGNED, TaskCall
from coordination.connections.celery import compat as celery_compat
from coordination.exceptions import (
    BadSignature,
    CoordinationError,
    DecryptionFailed,
    InvalidArgument,
    NotPermitted,
)
from coordination.kernel.signed_envelopes import Envelope
from coordination.security.audit.actions import Action
from coordination.security.audit.api import origin

logger = logging.getLogger(__name__)

# The task is redelivered if its worker is killed, but not if it raises.
DURABLE_TASK_OPTIONS: dict[str, Any] = {
    "acks_late": True,
    "reject_on_worker_lost": True,
    "acks_on_failure_or_timeout": True,
    "max_retries": 0,
    "serializer": "json",
}
SIGNED_ID: Final = "concord_signed_id"
"""The field of an internal task's request that identifies its message. Empty if it is unsigned."""
_HIDDEN_ARGUMENTS: Final = {"argsrepr": "(...)", "kwargsrepr": "{...}"}
"""What Celery's logs and events show in place of the arguments, which may hold secrets."""
_RESULT_CHARS_MAX: Final = 45
"""How much of a response Celery logs: its code, but no message body."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _PublicTask:
    """The worker-side handler of a Celery task that other services may call."""

    name: str
    function: Callable[..., dict[str, Any]]
    signature: inspect.Signature
    action: Action | None
    returns_payloads: bool

    def bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the arguments by parameter name.

        Raises InvalidArgument if they do not match the parameters of the task's function.
        """
        try:
            return self.signature.bind(*args, **self._with_op_id(kwargs, None)).arguments
        except TypeError as error:
            raise InvalidArgument(
                f"{self.name}{_format_signature(self.signature)}: {error}."
            ) from None

    def run(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Authenticate the task's message, run its function, and return the response dict."""
        try:
            call, envelope = authentication.authenticate(task, args, kwargs)
        except (BadSignature, DecryptionFailed) as error:
            _reject(task, kwargs, error)
            if self.action is not None:
                with origin("task"):
                    refusals.record(self.action, kwargs, actor=None, cause=error)
            return error_response(error)
        respond = partial(call_for_response, self._perform, task.request, call, envelope)
        is_own = envelope is None or authentication.is_own(envelope)
        try:
            response = replays.run_once(envelope, respond, is_own=is_own) if envelope else respond()
        except CoordinationError as error:
            return error_response(error)
        finally:
            if not is_own and relays.carries_calls(self.name, vars(task.request)):
                relays.distrust()  # the callbacks that a caller has signed have no scope
        if self.returns_payloads and call.was_encrypted:
            return task_results.encrypt_response(self.name, response)
        return response

    def _perform(self, request: Any, call: TaskCall, envelope: Envelope | None) -> dict[str, Any]:
        op_id = _default_op_id(request)
        if envelope is not None and call.request is None:  # the task id is not signed
            op_id = replays.message_id(envelope)
        kwargs = self._with_op_id(call.kwargs, op_id)
        if envelope is not None and self.action is not None:
            names_actor = "actor" in kwargs and authentication.is_own(envelope)
            kwargs["actor"] = kwargs["actor"] if names_actor else envelope.sender
        with (
            callers.signed_by(None if envelope is None else envelope.sender),
            origin("task", address=request.origin or ""),
        ):
            try:
                self._authorize(call.args, kwargs)
                return self.function(*call.args, **kwargs)
            except NotPermitted as error:
                if callers.scope() is None:  # READ_ONLY is set
                    logger.warning("A task was refused: %s", error)
                else:
                    rejections.report(self.name, error)
                raise

    def _authorize(self, args: Sequence[Any], arguments: Mapping[str, Any]) -> None:
        try:
            arguments = self.bind(args, arguments)
            callers.require_task(self.name)
            if "name" in arguments:
                callers.require_name(arguments["name"])
            if self.action is not None:
                callers.require_action(self.action)
        except (InvalidArgument, NotPermitted) as error:
            if self.action is not None:
                refusals.record(self.action, arguments, actor=callers.signer(), cause=error)
            raise

    def _with_op_id(self, kwargs: Mapping[str, Any], op_id: str | None) -> dict[str, Any]:
        return {"op_id": op_id, **kwargs} if "op_id" in self.signature.parameters else {**kwargs}


def _default_op_id(request: Any) -> str | None:
    """Return the task id, with the step's position if the steps of an eager chain share the id."""
    task_id: str | None = request.id
    if task_id is None or not request.is_eager:
        return task_id
    steps = celery_compat.eager_chain_steps(task_id)
    if not any(steps):
        return task_id
    return f"{task_id}:step-{'-'.join(map(str, steps))}"


def json_task(
    name: str,
    function: Callable[..., dict[str, Any]],
    *,
    action: Action | None = None,
    returns_payloads: bool = False,
) -> Any:
    """Declare the Celery task `name`, through which other services call `function` with JSON.

    The task returns the function's result or its error as a dict, and raises only on bugs. `op_id`
    defaults to the task id, which makes a redelivered message idempotent. Invalid arguments are
    also rejected in the sending process, if the task is registered there.

    SIGNING["CALLERS"] limits the tasks and objects that the sender of a signed call may use. The
    task checks that the sender may call it, and may use the object in the call's `name` argument.
    If `function` uses any other lock, queue or object, it must check that name itself.

    Args:
        name: the task's name.
        function: the handler.
        action: the operator action that the task performs. For a call of another service, the
            `actor` argument is set to that service's name.
        returns_payloads: whether to encrypt the response to an encrypted call.
    """
    handler = _PublicTask(
        name=name,
        function=function,
        signature=inspect.signature(function),
        action=action,
        returns_payloads=returns_payloads,
    )
    options: dict[str, Any] = {"has_payload": True, "ignore_result": False}
    if returns_payloads:
        options["AsyncResult"] = _decrypting_result
    return _declare(name, function, handler.run, handler.bind, **options)


def internal_task(name: str) -> Callable[[Callable[..., Any]], Any]:
    """Return a decorator that declares a Celery task for Concord's internal use.

    The task trusts only this project's own keys, not those in SIGNING["CALLERS"]. The exception is
    a function with the parameter `sealed`, which carries a signed message from another project (a
    peer). A call with that argument is not verified here, so the function must verify it.
    """

    def declare(function: Callable[..., Any]) -> Any:
        signature = inspect.signature(function)

        def run(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
            envelope = None
            try:
                if "sealed" in signature.parameters and kwargs.get("sealed") is not None:
                    call = TaskCall(args=(), kwargs={"sealed": kwargs["sealed"]})
                else:
                    if SIGNED in kwargs:  # a receiver of `before_task_publish` may add others
                        kwargs = {SIGNED: kwargs[SIGNED]}
                    call, envelope = authentication.authenticate(
                        task, args, kwargs, own_keys_only=True
                    )
            except (BadSignature, DecryptionFailed) as error:
                _reject(task, kwargs, error)
                return "refused"
            authentication.drop_follow_ups(task.request)
            task.request.update({SIGNED_ID: replays.message_id(envelope) if envelope else ""})
            return function(*call.args, **call.kwargs)

        def bind(args: Sequence[Any], kwargs: Mapping[str, Any]) -> object:
            return signature.bind(*args, **kwargs)

        return _declare(name, function, run, bind, has_payload=False, ignore_result=True)

    return declare


def _declare(
    name: str,
    function: Callable[..., Any],
    run: Callable[[Any, Sequence[Any], Mapping[str, Any]], Any],
    bind: Callable[[Sequence[Any], Mapping[str, Any]], object],
    **options: Any,
) -> EncryptingProxy:
    """Register the Celery task `name`, and return a proxy that encrypts calls to it.

    Methods are overridden through options of `shared_task`, not in a subclass, so that the task
    still inherits from the project's own task base class.
    """

    def task(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        self.request.update(_HIDDEN_ARGUMENTS)
        senders.check_sender(self)
        return run(self, args, kwargs)

    def check_arguments(*args: Any, **kwargs: Any) -> None:
        if not task_messages.is_protected(kwargs):
            bind(args, kwargs)

    task.__name__, task.__doc__ = function.__name__, function.__doc__
    vars(task)["__signature__"] = _task_signature(function)
    options |= {
        # Celery validates the arguments of `apply_async` by calling `__header__`.
        "__header__": staticmethod(check_arguments),
        "apply": _apply,
        "apply_async": _apply_async,
        "before_start": _before_start,
        "decrypt_response": staticmethod(partial(task_results.decrypt_response, name)),
        "handler": staticmethod(function),
        "resultrepr_maxsize": _RESULT_CHARS_MAX,
    }
    declare: Any = shared_task(name=name, bind=True, **DURABLE_TASK_OPTIONS, **options)
    return EncryptingProxy(declare(task)._get_current_object, __doc__=function.__doc__)


def _task_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Return the task's Python signature: `function`'s, with `self` added and `op_id` optional."""
    parameters = [
        each.replace(default=None) if each.name == "op_id" else each
        for each in inspect.signature(function).parameters.values()
    ]
    bound_task = inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    return inspect.Signature([bound_task, *parameters])


def _apply(task: Any, /, *args: Any, **options: Any) -> Any:
    with authentication.is_applying.set(True):
        return super(type(task), task).apply(*args, **options)


def _apply_async(task: Any, /, *args: Any, **options: Any) -> Any:
    return super(type(task), task).apply_async(
        *args, **_HIDDEN_ARGUMENTS | senders.with_sender(options)
    )


def _before_start(task: Any, task_id: str, args: Any, kwargs: Any) -> None:
    # A message's body can overwrite `request.id`, but the response is stored under `task_id`.
    task.request.id = task_id
    super(type(task), task).before_start(task_id, args, kwargs)


def _decrypting_result(task: Any, task_id: str, **_: Any) -> task_results.DecryptingResult:
    result = task_results.DecryptingResult(task_id, backend=task.backend, app=task.app)
    result.task = task.name
    return result


def _reject(task: Any, kwargs: Mapping[str, Any], error: CoordinationError) -> None:
    rejections.report(task.name, error, sender=authentication.claimed_sender(task.request, kwargs))
    authentication.drop_follow_ups(task.request)


def call_for_response(
    function: Callable[..., dict[str, Any]], *args: Any, **kwargs: Any
) -> dict[str, Any]:
    """Call `function` and return its result, or its CoordinationError, as a task response."""
    try:
        return {"ok": True, "code": "ok", **function(*args, **kwargs)}
    except CoordinationError as error:
        # Without a result backend, the caller never sees the response.
        if isinstance(error, InvalidArgument):
            logger.warning("A task was called with invalid arguments: %s", error)
        return error_response(error)


def _format_signature(signature: inspect.Signature) -> str:
    """Format a signature without its annotations."""
    empty = inspect.Parameter.empty
    plain = [each.replace(annotation=empty) for each in signature.parameters.values()]
    return str(signature.replace(parameters=plain, return_annotation=empty))


def error_response(error: CoordinationError) -> dict[str, Any]:
    """Return the task response for an error."""
    return {"ok": False, "code": error.code, "applied": error.applied, "message": str(error)}
