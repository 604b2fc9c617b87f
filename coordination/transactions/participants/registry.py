"""The registry of participants: named code that performs one part of a transaction.

The `participants` module of every installed app is imported at startup. A message carries a
participant's name, never an import path, so only registered code can run.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from types import MappingProxyType
from typing import Any, ClassVar

from coordination import conf
from coordination.exceptions import CoordinationError, InvalidArgument, UnknownParticipant
from coordination.kernel.callables import require_sync_function, signature
from coordination.kernel.names import NAME_BYTES_MAX, validate_identifier
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import fold_choice, unknown_message
from coordination.runtime import registered_functions, upcalls
from coordination.transactions.core.choices import BLOCK_PARTICIPANT, Mode

LAST = "last"

RetryOn = type[Exception] | tuple[type[Exception], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ParticipantRoute:
    """Where and how a `tx.publish()` or `tx.add()` branch runs: its database and its mode.

    Other participants have a fixed database and mode. For a queue or counter, both depend on the
    call's arguments.
    """

    using: str
    mode: Mode
    subject: str
    """The queue or counter that the call changes. It is displayed after the participant's name."""
    args: Mapping[str, Any]
    """The arguments for the participant's function. Defaults are already filled in, so that a later
    change of settings cannot alter them.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Participant:
    """Named code that performs one part of a distributed transaction, as it was registered.

    `body` is the first step to run: the decorated function, a TCC class's `reserve` method or a
    Saga class's `action` method.
    """

    name: str
    using: str
    mode: Mode
    body: Callable[..., Any]
    confirm: Callable[..., Any] | None = None
    cancel: Callable[..., Any] | None = None
    route: Callable[[Mapping[str, Any]], ParticipantRoute] | None = None
    """Only for the built-in queue and counter participants: a function that validates a branch's
    arguments, and returns the database and mode to use for them.
    """
    autonomous: Collection[str] = ()
    """The aliases of other databases that the participant's function may write to.

    Those writes commit immediately, whatever the transaction's outcome.
    """
    retry_on: RetryOn = ()
    """The exceptions of `body` after which it is rolled back and run again."""
    external: bool = False
    """Whether the steps of a TCC or Saga class have effects beyond their database."""
    external_store: bool = False
    """Whether Concord's own steps write to a store outside the Django database, such as Redis.

    Such a write survives even if the database transaction that records the step is rolled back.
    After an abort, `cancel` is therefore called even if there is no record that `reserve` ran.
    """
    on_finished: Callable[..., Any] | None = None
    """A hook with which the participant deletes the data that it kept to detect a repeated
    `confirm`.

    It is called after the `confirm` step has committed, and retried until it succeeds. By then, a
    database row keeps `confirm` from running again, so the data is no longer needed.
    """
    on_committed: Callable[..., Any] | None = None
    """A hook that is called with the branch's arguments after an XA branch commits, for example to
    wake a queue's consumers. The call is best-effort: no transaction depends on it.
    """

    def notify_committed(self, args: Mapping[str, Any]) -> None:
        """Call the participant's `on_committed` hook, if any, after its branch has committed.

        The hook is skipped if `args` is empty, as it is when the branch's arguments could not be
        decrypted. A CoordinationError from the hook is ignored.
        """
        if self.on_committed is not None and args:
            with suppress(CoordinationError):
                self.on_committed(**args)

    def check_arguments(self, args: Mapping[str, Any]) -> None:
        """Raise InvalidArgument unless each of the participant's functions accepts `args`.

        Without this check, a `confirm` or `cancel` method with the wrong parameters would fail only
        after the transaction's outcome is decided.
        """
        for step in filter(None, (self.body, self.confirm, self.cancel)):
            try:
                _bind(step, tuple(args))
            except TypeError as error:
                prefix = "" if step is self.body else f"{_dotted_name(step)}: "
                raise InvalidArgument(
                    f"participant {self.name!r}: {prefix}{error}.", name=self.name
                ) from error


@lru_cache(maxsize=1_024)
def _bind(body: Callable[..., Any], names: tuple[str, ...]) -> None:
    """Raise TypeError unless `body` can be called with `ctx` and the keyword arguments `names`."""
    signature(body).bind(None, **dict.fromkeys(names))


_registry: dict[str, Participant] = {}


def participant[Body: Callable[..., Any]](
    name: str,
    *,
    using: str = "default",
    mode: str = "xa",
    autonomous: Collection[str] = (),
    retry_on: RetryOn = (),
) -> Callable[[Body], Body]:
    """Register a function `body(ctx, **args)` as a transaction participant called `name`.

    Args:
        name: the name to pass to `enlist`.
        using: the Django database alias in which the body works.
        mode: "xa" runs the body in a PostgreSQL prepared transaction. "last" makes it the
            transaction's one last resource, for a database that cannot prepare.
        autonomous: other aliases that the body may write to. Those writes commit at once,
            whatever the outcome, and are repeated if the body runs again. A write to any
            other database is a no vote.
        retry_on: the exception classes after which the attempt is rolled back and repeated, with
            backoff, until the transaction's deadline.

    Raises InvalidArgument for another mode or a duplicate name.
    """
    choice = fold_choice(mode)
    if choice not in (Mode.XA, LAST):
        classes = {Mode.TCC.value: "TCC", Mode.SAGA.value: "Saga"}
        base = classes.get(choice) if isinstance(choice, str) else None
        hint = f"; subclass coordination.{base} for it" if base else ""
        raise InvalidArgument(
            f"participant {name!r}: mode must be 'xa' or 'last', not {short_repr(mode)}{hint}.",
            name=name,
        )

    def decorate(body: Body) -> Body:
        # A last resource is a saga step that has no compensation.
        kind = Mode.SAGA if choice == LAST else Mode.XA
        register(
            Participant(
                name=name,
                using=using,
                mode=kind,
                body=body,
                autonomous=autonomous,
                retry_on=retry_on,
            )
        )
        registered_functions.note(body, "@participant")
        return body

    return decorate


class TCC:
    """A try-confirm-cancel participant: `reserve`, then `confirm` or `cancel`.

    Subclass it with `name`, `external`, optionally `using`, and the three methods, each
    `(self, ctx, **args)`. `reserve` must set aside everything that `confirm` needs, because confirm
    and cancel cannot vote no: they are retried until they succeed. Each step takes effect at most
    once in its database. For work that must wait for the decision, use `ctx.after_commit`, not
    `on_commit`.

    `external` says whether the steps reach beyond their database, as for a `Saga`.
    """

    name: ClassVar[str]
    using: ClassVar[str] = "default"
    autonomous: ClassVar[Collection[str]] = ()
    retry_on: ClassVar[RetryOn] = ()
    external: ClassVar[bool]

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if "name" not in cls.__dict__:
            return
        steps = {step: getattr(cls, step, None) for step in ("reserve", "confirm", "cancel")}
        missing = [step for step, method in steps.items() if not callable(method)]
        if missing:
            raise InvalidArgument(
                f"The TCC participant class {cls.__name__} lacks {', '.join(missing)}. Define "
                "these methods.",
                name=cls.name,
            )
        instance = cls()
        register(
            Participant(
                name=cls.name,
                using=cls.using,
                mode=Mode.TCC,
                body=instance.reserve,  # type: ignore[attr-defined]
                confirm=instance.confirm,  # type: ignore[attr-defined]
                cancel=instance.cancel,  # type: ignore[attr-defined]
                autonomous=cls.autonomous,
                retry_on=cls.retry_on,
                external=_declared_external(cls),
            )
        )


class Saga:
    """A saga step: `action` commits immediately, and `compensate` undoes it after an abort.

    Subclass it with `name`, `external`, optionally `using`, and the two methods, each
    `(self, ctx, **args)`. Each method takes effect at most once in its database. `compensate`
    cannot vote no: it is retried until it succeeds. The pivot and later steps need no `compensate`.
    For work that must wait for the decision, use `ctx.after_commit`, not `on_commit`.

    Set `external = False` if the step only changes its database. An abort then calls `compensate`
    only if `action` has committed.

    Set `external = True` if the step reaches beyond its database, for example to a payment
    provider. An abort then calls `compensate` whenever `action` may have started. An external pivot
    is repeated, past the deadline, until it returns or calls `ctx.vote_no()`. Such methods may run
    more than once, so pass `ctx.branch` to the service as an idempotency key.
    """

    name: ClassVar[str]
    using: ClassVar[str] = "default"
    autonomous: ClassVar[Collection[str]] = ()
    retry_on: ClassVar[RetryOn] = ()
    external: ClassVar[bool]

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if "name" not in cls.__dict__:
            return
        if not callable(getattr(cls, "action", None)):
            raise InvalidArgument(
                f"The Saga participant class {cls.__name__} lacks action(), the method that "
                "performs its step of the saga. Define that method.",
                name=cls.name,
            )
        compensate = getattr(cls, "compensate", None)
        if compensate is not None and not callable(compensate):
            raise InvalidArgument(
                f"Saga {cls.__name__}: compensate must be a method, not {short_repr(compensate)}.",
                name=cls.name,
            )
        instance = cls()
        register(
            Participant(
                name=cls.name,
                using=cls.using,
                mode=Mode.SAGA,
                body=instance.action,  # type: ignore[attr-defined]
                cancel=getattr(instance, "compensate", None),
                autonomous=cls.autonomous,
                retry_on=cls.retry_on,
                external=_declared_external(cls),
            )
        )


def _declared_external(cls: type[TCC | Saga]) -> bool:
    """Return the `external` that a class sets or inherits. Raises InvalidArgument without one.

    Neither value is a safe default. False keeps a charge whose reply was lost, and True undoes
    database work that was already rolled back.
    """
    external: object = getattr(cls, "external", None)
    if isinstance(external, bool):
        return external
    subject = f"Participant {cls.name!r} ({cls.__module__}.{cls.__qualname__})"
    if external is None:
        problem = f"{subject} must say whether it is `external`."
    else:
        problem = f"{subject}: `external` must be True or False, not {short_repr(external)}."
    do, undo = ("reserve", "cancel") if issubclass(cls, TCC) else ("action", "compensate")
    raise InvalidArgument(
        f"{problem} A rollback undoes database writes, but not a call to another service, and a "
        "call that timed out may have succeeded. Add one of these lines to the class:\n"
        f"    external = True   # It calls another service. An abort runs {undo}() whenever "
        f"{do}() may have started.\n"
        f"    external = False  # It only changes its database. An abort runs {undo}() only if "
        f"{do}() has committed.",
        name=cls.name,
    )


def register(new: Participant) -> None:
    """Add a participant to the registry.

    Raises InvalidName, or InvalidArgument if the name is already registered, a step is async, or
    `autonomous` is a single string.
    """
    validate_identifier(new.name, what="participant name")
    if isinstance(new.autonomous, str):
        raise InvalidArgument(
            f"participant {new.name!r}: `autonomous` takes a list of database aliases, not "
            f"{new.autonomous!r}.",
            name=new.name,
        )
    retried: tuple[object, ...] = (
        new.retry_on if isinstance(new.retry_on, tuple) else (new.retry_on,)
    )
    if not all(isinstance(kind, type) and issubclass(kind, Exception) for kind in retried):
        raise InvalidArgument(
            f"participant {new.name!r}: `retry_on` takes a tuple of exception classes, such as "
            f"(ConnectionError,), not {short_repr(new.retry_on)}.",
            name=new.name,
        )
    for step in (new.body, new.confirm, new.cancel):
        if step is not None:
            require_sync_function(step, what=f"participant {new.name!r}:")
    existing = _registry.get(new.name)
    # Importing a module twice registers the same code again. Two bodies under one name are a bug.
    if existing is not None and _origin(existing) != _origin(new):
        raise InvalidArgument(
            f"participant {new.name!r} is registered twice: "
            f"{_origin(existing)} and {_origin(new)}.",
            name=new.name,
        )
    _registry[new.name] = new


def _origin(entry: Participant) -> str:
    steps = (entry.body, entry.confirm, entry.cancel)
    return f"{', '.join(_dotted_name(step) for step in steps if step)} on {entry.using!r}"


def _dotted_name(step: Callable[..., Any]) -> str:
    """Return the dotted path of a participant's function, or of its type if it has no name.

    For example, a `functools.partial` has no name.
    """
    return f"{step.__module__}.{getattr(step, '__qualname__', type(step).__qualname__)}"


def registered() -> Mapping[str, Participant]:
    """Return every participant registered in this process, by name."""
    upcalls.load_builtin_participants()
    return MappingProxyType(_registry)


def project_participants() -> list[Participant]:
    """Return the participants other than the built-in ones, without loading those."""
    return [entry for entry in list(_registry.values()) if entry.route is None]


def participants_by_alias() -> dict[str, list[Participant]]:
    """Return the project's participants, keyed by their database alias."""
    by_alias: dict[str, list[Participant]] = {}
    for entry in project_participants():
        by_alias.setdefault(entry.using, []).append(entry)
    return by_alias


def of_code(code: Callable[..., Any]) -> Participant:
    """Return the participant that a function or a TCC or Saga class was registered as.

    Raises UnknownParticipant if there is none, and InvalidArgument if there are several.
    """
    if isinstance(code, type) and issubclass(code, TCC | Saga) and "name" in vars(code):
        return lookup(code.name)
    names = [name for name, entry in list(_registry.items()) if entry.body == code]
    if not names:
        raise UnknownParticipant(
            f"{short_repr(code)} is not a participant. Make @participant its outermost decorator, "
            "or subclass TCC or Saga and set `name`."
        )
    if len(names) > 1:
        raise InvalidArgument(
            f"{_dotted_name(code)} is registered as {' and '.join(names)}. Enlist it by name."
        )
    return _registry[names[0]]


def name_with_subject(name: str, subject: str) -> str:
    """Return the participant's name for a branch that changes a queue or counter (`subject`).

    The result is `name:subject`, or only `name` if that would exceed `NAME_BYTES_MAX`.
    """
    full_name = f"{name}:{subject}"
    return full_name if len(full_name.encode()) <= NAME_BYTES_MAX else name


def find(name: str) -> Participant | None:
    """Return the registered or HTTP participant called `name`, or None if there is none.

    The name of a built-in queue or counter participant may be followed by `:` and the name of the
    queue or counter.
    """
    if name.startswith(BLOCK_PARTICIPANT):
        using = name.removeprefix(BLOCK_PARTICIPANT)
        return Participant(name=name, using=using, mode=Mode.XA, body=_block_body)
    entry = _registry.get(name)
    if entry is None:
        upcalls.load_builtin_participants()
        entry = _registry.get(name.partition(":")[0])
        entry = entry if entry is not None and entry.route is not None else None
    if entry is None or entry.route is None:
        return _http_participant(name) or entry
    return entry


def _block_body(ctx: Any, **_: object) -> None:
    """Vote for a block's branch whose database transaction has been lost."""
    ctx.vote_no("the block's writes were rolled back, and its code is never run again")


def _http_participant(name: str) -> Participant | None:
    """Return a participant for the service of this name in COORDINATION["HTTP_PARTICIPANTS"]."""
    if conf.current().http_service(name) is None:
        return None
    return Participant(name=name, using="", mode=Mode.HTTP, body=_http_body)


def _http_body(ctx: object, **args: object) -> None:
    """Placeholder for the function of an HTTP participant; never called.

    It accepts any arguments, because the remote service validates them.
    """
    raise AssertionError(
        "an HTTP participant runs in another service, so it has no function to call in this process"
    )


def lookup(name: str) -> Participant:
    """Return the participant called `name`.

    Raises UnknownParticipant if there is none. The error suggests a similar name, if any.
    """
    entry = find(name)
    if entry is None:
        raise UnknownParticipant(
            f"{unknown_message('participant', name, _registry)} Define it in an installed app's "
            "participants.py, or route its name to a node with COORDINATION['PARTICIPANTS'] or "
            "to a service with COORDINATION['HTTP_PARTICIPANTS'].",
            name=name,
        )
    return entry
