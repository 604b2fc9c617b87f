"""Every monkeypatch that Concord applies to Django.

Each function says which hook Django lacks and how long the patch lasts. Callers hold the logic;
this module only installs and removes it. `tests/architecture/test_private_apis.py` checks that the
private names used here still exist.
"""

import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence
from contextlib import ContextDecorator
from functools import cache, partial, wraps
from operator import attrgetter
from pkgutil import resolve_name
from types import FunctionType, MethodType
from typing import Any, NamedTuple

from asgiref.local import Local
from asgiref.sync import SyncToAsync
from django.apps import apps
from django.core.management.commands import shell
from django.db import connections, router, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper, debug_transaction
from django.db.transaction import Atomic
from django.db.utils import DatabaseErrorWrapper
from django.dispatch import Signal
from django.utils.functional import SimpleLazyObject

from coordination import runtime
from coordination.connections import psycopg_patches
from coordination.connections.django_db.connection_state import (
    HOOKS,
    ConnectionState,
    Replacement,
    TransactionStart,
)

# The hooks of a connection

_hooked_backends: set[type] = set()
_hook_lock = runtime.mutex()


def state_of(connection: Any) -> ConnectionState:
    """Return the connection's state. The first call creates it, and installs the hooks."""
    state: ConnectionState | None = getattr(connection, "concord_state", None)
    if state is None:
        state = ConnectionState(connection.__class__)
        if connection.vendor != "postgresql":
            state.start = TransactionStart()
        hook_backend(state.backend)
        _rebind_saved_methods(connection)
        connection.concord_state = state
    return state


def existing_state(connection: Any) -> ConnectionState | None:
    """Return the connection's state if it has one, without installing anything."""
    return getattr(connection, "concord_state", None)


def hook_backend(backend: type) -> None:
    """Wrap the methods in `HOOKS` on a database backend's class, once and permanently.

    Django has no hook for a rollback, a savepoint, a reconnect or the first use of a transaction.
    """
    if backend in _hooked_backends:
        return
    with _hook_lock:
        if backend not in _hooked_backends:
            for name in HOOKS:
                setattr(backend, name, _with_hooks(backend, name))
            _hooked_backends.add(backend)


def _with_hooks(backend: type[Any], name: str) -> Callable[..., Any]:
    own_method = vars(backend).get(name)
    innermost_first = [hook.split(".") for hook in reversed(HOOKS[name])]

    @wraps(getattr(backend, name))
    def wrapper(connection: Any, *args: Any, **kwargs: Any) -> Any:
        if own_method is None:  # a test or a tracer may patch the base class later
            proceed = getattr(super(backend, connection), name)
        else:
            proceed = MethodType(own_method, connection)
        state = getattr(connection, "concord_state", None) or state_of(connection)
        if state.backend is backend:  # a subclass, such as that of PostGIS, has its own wrapper
            for layer_name, hook in innermost_first:
                if (layer := getattr(state, layer_name)) is not None:
                    proceed = partial(getattr(layer, hook), proceed, connection)
        return proceed(*args, **kwargs)

    return wrapper


def _rebind_saved_methods(connection: Any) -> None:
    """Renew the bound methods that Django's test cases save, and later leave on the instance."""
    for name in HOOKS.keys() & vars(connection).keys():
        found = vars(connection)[name]
        saved = getattr(found, "wrapped", found)
        if isinstance(saved, MethodType) and saved.__func__ is getattr(BaseDatabaseWrapper, name):
            if saved is found:
                delattr(connection, name)
            else:
                found.wrapped = MethodType(getattr(type(connection), name), connection)


def intercept_commit(connection: BaseDatabaseWrapper, commit: Callable[[], None]) -> None:
    """Make the connection call `commit` instead of sending COMMIT, until `restore_commit`.

    One database's part (branch) of a distributed transaction runs in `atomic()`, but must end with
    PREPARE TRANSACTION or with a COMMIT that Concord sends itself. Django cannot leave the block
    without committing.
    """
    state_of(connection).own_commit = Replacement(commit)


def restore_commit(connection: BaseDatabaseWrapper) -> None:
    """Undo `intercept_commit`. Does nothing if the commit is not intercepted."""
    state_of(connection).own_commit = None


def commit_is_intercepted(using: str) -> bool:
    """Return whether `intercept_commit` is in effect, so that `atomic()` will not send COMMIT."""
    return state_of(connections[using]).own_commit is not None


# Statements

_error_listeners: list[Callable[[Any, Exception], None]] = []
_statement_checks: list[Callable[[Any, object], None]] = []
_driver_call_checks: list[Callable[[Any, object], None]] = []


def run_unlogged(connection: Any, call: Callable[..., Any], *args: Any) -> Any:
    """Run `call`, and keep its statements out of `connection.queries` and `assertNumQueries`."""
    log = connection.queries_log
    try:
        connection.queries_log = deque(maxlen=log.maxlen)
        return call(*args)
    finally:
        connection.queries_log = log


def log_statement(connection: Any, sql: str) -> None:
    """Add a statement that `atomic()` would have sent to `connection.queries`."""
    with debug_transaction(connection, sql):
        pass


@cache
def after_each_error(note: Callable[[Any, Exception], None]) -> None:
    """Call `note(connection, error)` for each error that Django translates, permanently.

    `execute_wrapper()` sees neither a failure to connect nor one while rows are fetched.
    """
    _error_listeners.append(note)
    _wrap_error_translation()


@cache
def _wrap_error_translation() -> None:
    translate: Any = DatabaseErrorWrapper.__exit__

    @wraps(translate)
    def noting(self: Any, exc_type: Any, exc_value: Any, traceback: Any) -> None:
        if exc_type is None:
            return
        try:
            translate(self, exc_type, exc_value, traceback)
        except Exception as error:
            for note in _error_listeners:
                note(self.wrapper, error)
            raise

    DatabaseErrorWrapper.__exit__ = noting  # type: ignore[method-assign]


@cache
def before_each_statement(check: Callable[[Any, object], None]) -> None:
    """Call `check(connection, sql)` before each statement of Django's cursors, permanently.

    `execute_wrapper()` covers one thread's connection, but async code queries in another thread.
    """
    _statement_checks.append(check)
    _wrap_statements()


@cache
def _wrap_statements() -> None:
    execute = CursorWrapper._execute_with_wrappers  # type: ignore[attr-defined]

    @wraps(execute)
    def checked(cursor: CursorWrapper, sql: object, *args: Any, **kwargs: Any) -> Any:
        for check in _statement_checks:
            check(cursor.db, sql)
        return execute(cursor, sql, *args, **kwargs)

    CursorWrapper._execute_with_wrappers = checked  # type: ignore[attr-defined]
    callproc = CursorWrapper.callproc

    @wraps(callproc)
    def checked_call(cursor: CursorWrapper, *args: Any, **kwargs: Any) -> Any:
        for check in _statement_checks:
            check(cursor.db, None)
        return callproc(cursor, *args, **kwargs)

    CursorWrapper.callproc = checked_call  # type: ignore[method-assign,assignment]


@cache
def before_each_driver_call(check: Callable[[Any, object], None]) -> None:
    """Like `before_each_statement`, for a cursor's `copy()`, `stream()` and `executescript()`.

    Django's cursors forward those to the driver, past every `execute_wrapper()`.
    """
    _driver_call_checks.append(check)
    _wrap_driver_calls()


class _Computed:
    """Like `property`, but an instance can still replace the attribute, as tracers do."""

    def __init__(self, compute: Callable[[Any], Any]) -> None:
        self._compute = compute

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        return self if instance is None else self._compute(instance)


@cache
def _wrap_driver_calls() -> None:
    def checking(find_method: Callable[[Any], Callable[..., Any]], keyword: str) -> object:
        def bind(cursor: CursorWrapper) -> Callable[..., Any]:
            method = find_method(cursor)  # AttributeError if the driver lacks it

            def checked(*args: Any, **kwargs: Any) -> Any:
                for check in _driver_call_checks:
                    check(cursor.db, args[0] if args else kwargs.get(keyword, ""))
                return method(*args, **kwargs)

            return checked

        return _Computed(bind)

    for name, keyword in {"copy": "statement", "stream": "query", "executescript": ""}.items():
        setattr(CursorWrapper, name, checking(attrgetter(f"cursor.{name}"), keyword))
    debug_cursors = resolve_name("django.db.backends.postgresql.base:CursorDebugWrapper")
    debug_cursors.copy = checking(debug_cursors.copy.__get__, "statement")


@cache
def around_each_statement(run: Callable[[Callable[[], Any], Any, object, bool], Any]) -> None:
    """Let `run(execute, cursor, sql, is_many)` send each statement of a cursor, permanently.

    It runs inside every `execute_wrapper()`, so it sees the final text and may repeat it unnoticed.
    """

    def wrap(method: Callable[..., Any], *, is_many: bool) -> Callable[..., Any]:
        @wraps(method)
        def wrapper(cursor: CursorWrapper, sql: object, *args: Any) -> Any:
            return run(partial(method, cursor, sql, *args), cursor, sql, is_many)

        return wrapper

    cursors: Any = CursorWrapper
    cursors._execute = wrap(cursors._execute, is_many=False)
    cursors._executemany = wrap(cursors._executemany, is_many=True)


@cache
def after_each_statement(note: Callable[[Any, object], None]) -> None:
    """Call `note(connection, sql)` when a statement of Django's cursors has ended, permanently.

    It is also called after an error. For `callproc()`, `sql` is the procedure's name.
    """

    def wrap(method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def wrapper(cursor: CursorWrapper, *args: Any, **kwargs: Any) -> Any:
            try:
                return method(cursor, *args, **kwargs)
            finally:
                note(cursor.db, args[0] if args else None)

        return wrapper

    cursors: Any = CursorWrapper
    cursors._execute_with_wrappers = wrap(cursors._execute_with_wrappers)
    cursors.callproc = wrap(cursors.callproc)


# atomic() across databases


class AtomicMethods(NamedTuple):
    """`Atomic.__enter__` and `__exit__` as they were before `wrap_atomic`."""

    enter: Callable[..., None]
    exit: Callable[..., None]


_sole_wrappers: list[AtomicMethods] = []


def wrap_atomic(enter: Callable[..., None], leave: Callable[..., None]) -> None:
    """Replace the methods of `Atomic`, permanently. Each replacement first gets `AtomicMethods`.

    Django has no hook for the start or end of a block.
    """
    inner = AtomicMethods(Atomic.__enter__, Atomic.__exit__)

    @wraps(inner.enter)
    def enter_atomic(self: Atomic) -> None:
        enter(inner, self)

    @wraps(inner.exit)
    def exit_atomic(self: Atomic, exc_type: Any, exc_value: Any, traceback: Any) -> None:
        leave(inner, self, exc_type, exc_value, traceback)

    Atomic.__enter__ = enter_atomic  # type: ignore[method-assign]
    Atomic.__exit__ = exit_atomic  # type: ignore[method-assign]
    if all(type(each) is FunctionType and each.__globals__ is vars(transaction) for each in inner):
        _sole_wrappers.append(AtomicMethods(enter_atomic, exit_atomic))


def is_atomic_observed() -> bool:
    """Return whether another library, such as an ORM cache, wraps the methods of `Atomic`."""
    for own in _sole_wrappers:
        if Atomic.__enter__ is own.enter and Atomic.__exit__ is own.exit:
            return False
    return True


def intercept_commit_hooks(connection: Any, after_commit: Callable[[], None]) -> None:
    """Call `after_commit` once, where Django would run the next commit's hooks."""
    state = state_of(connection)

    def call_once() -> None:
        state.after_commit = None
        after_commit()

    # Django leaves this set while a hook runs, and after one has raised. A failed COMMIT would then
    # reach `after_commit` too.
    connection.run_commit_hooks_on_set_autocommit_on = False
    state.after_commit = Replacement(call_once)


@cache
def around_commit_hooks(run: Callable[[Callable[[], None]], None]) -> None:
    """Let `run(hooks)` run the `on_commit` hooks of each connection, permanently."""
    original = BaseDatabaseWrapper.run_and_clear_commit_hooks

    @wraps(original)
    def run_and_clear_commit_hooks(self: BaseDatabaseWrapper) -> None:
        run(partial(original, self))

    BaseDatabaseWrapper.run_and_clear_commit_hooks = run_and_clear_commit_hooks  # type: ignore[method-assign]


def restore_commit_hooks(connection: Any) -> None:
    """Undo `intercept_commit_hooks`, if it is in effect."""
    state_of(connection).after_commit = None


@cache
def wrap_make_view_atomic(hook: Callable[[Callable[[Any], Any], Any], Any]) -> None:
    """Let `hook(original, view)` apply ATOMIC_REQUESTS to a view, permanently."""
    handler = resolve_name("django.core.handlers.base:BaseHandler")
    original = handler.make_view_atomic

    @wraps(original)
    def make_view_atomic(self: Any, view: Any) -> Any:
        return hook(partial(original, self), view)

    handler.make_view_atomic = make_view_atomic


_SCHEMA_CHANGES = {
    "django.core.management.commands.flush:Command": ["handle"],
    "django.core.management.commands.migrate:Command": ["handle"],
    "django.db.backends.base.creation:BaseDatabaseCreation": [
        "create_test_db",
        "deserialize_db_from_string",
    ],
    "django.db.backends.base.schema:BaseDatabaseSchemaEditor": ["__enter__"],
    "django.db.migrations.migration:Migration": ["apply", "unapply"],
}


@cache
def around_schema_changes(context: Callable[[], ContextDecorator]) -> None:
    """Run migrations and the set-up of test databases inside `context()`, permanently.

    `post_migrate` is not sent after a failure, and no signal covers a schema editor.
    """
    for path, names in _SCHEMA_CHANGES.items():
        owner = resolve_name(path)
        for name in names:
            setattr(owner, name, context()(getattr(owner, name)))


class AtomicState(NamedTuple):
    """Django's record of a connection's `atomic()` blocks, and the layers that belong to them."""

    attributes: dict[str, Any]
    levels: Any
    events: Any


def take_atomic_state(connection: Any) -> AtomicState:
    """Make a connection forget its `atomic()` blocks. Return them for `restore_atomic_state`.

    Django refuses to connect, begin or commit inside a block.
    """
    outside: dict[str, Any] = {
        "in_atomic_block": False,
        "needs_rollback": False,
        "atomic_blocks": [],
        "savepoint_ids": [],
        "run_on_commit": [],
    }
    attributes = vars(connection)
    state = state_of(connection)
    taken = AtomicState({name: attributes[name] for name in outside}, state.levels, state.events)
    state.levels = None
    state.events = None
    attributes.update(outside)
    return taken


def restore_atomic_state(connection: Any, taken: AtomicState) -> None:
    """Undo `take_atomic_state`."""
    state = state_of(connection)
    state.levels = taken.levels
    state.events = taken.events
    vars(connection).update(taken.attributes, autocommit=False)


class _FutureSession(SimpleLazyObject):  # type: ignore[type-arg]
    """A driver's connection that is opened by its first use."""

    def __bool__(self) -> bool:
        return True


class _SessionOnAccess:
    """Stands in for a missing `connection` attribute."""

    def __get__(self, connection: Any, owner: type) -> Any:
        if connection is None:
            return None
        waiting = state_of(connection).waiting
        if waiting is None:
            return None
        if waiting.is_use_expected:
            return _open_session(connection)
        return _FutureSession(partial(_open_session, connection))


def _open_session(connection: Any) -> Any:
    connection.ensure_connection()
    return connection.connection


def connect_on_session_access(connection: Any) -> None:
    """Connect when `connection.connection` is used, until `restore_session_attribute`.

    Inside `atomic()`, code may expect the driver's connection there without having sent a query,
    or take None to mean that no transaction is open.
    """
    if vars(connection).get("connection") is None:
        if "connection" not in vars(BaseDatabaseWrapper):
            BaseDatabaseWrapper.connection = _SessionOnAccess()
        vars(connection).pop("connection", None)


def hide_session(connection: Any) -> None:
    """Make a connection look unopened, until the caller assigns its session to it again."""
    connection.connection = None
    connect_on_session_access(connection)


def restore_session_attribute(connection: Any) -> None:
    """Undo `connect_on_session_access`, if it is in effect."""
    vars(connection).setdefault("connection", None)


def session_of(connection: Any) -> Any:
    """Return the driver's connection or None, without ever connecting."""
    return vars(connection).get("connection")


def thread_connections(aliases: Sequence[str], known: Any) -> list[Any]:
    """Return `connections[alias]` for each alias. `known` is the result of one such lookup.

    Django's own lookup checks for an event loop each time, which adds up with many databases.
    """
    storage = getattr(connections._connections, "_storage", None)  # type: ignore[attr-defined]
    stored = getattr(storage, "__dict__", {})
    if stored.get(known.alias) is not known:  # an event loop or a library keeps them elsewhere
        stored = {}
    return [stored[alias] if alias in stored else connections[alias] for alias in aliases]


_untrapped_classes: dict[type, type] = {}


@cache
def _trap_class(original: type) -> type:
    def springing(access: Callable[..., Any]) -> Callable[..., Any]:
        def method(target: object, *args: Any) -> Any:
            if (trap := _trap_of(target)) is not None:
                alias, on_access = trap
                on_access(alias)
            remove_traps([target])
            return access(target, *args)

        return method

    namespace = {
        "__slots__": (),
        "__module__": original.__module__,
        "concord_trap": None,  # for an instance that `type(connection)(...)` creates
        "__getattribute__": springing(getattr),
        "__setattr__": springing(setattr),
        "__delattr__": springing(delattr),
    }
    subclass = type(original.__name__, (original,), namespace)
    _untrapped_classes[subclass] = original
    return subclass


def _trap_of(target: object) -> tuple[str, Callable[[str], None]] | None:
    is_trapped = type(target) in _untrapped_classes
    return object.__getattribute__(target, "concord_trap") if is_trapped else None


def trap_access(targets: Mapping[str, Any], on_access: Callable[[str], None]) -> None:
    """Call `on_access(alias)` before the next access to each object, until `remove_traps`.

    Code may read `in_atomic_block` of a connection that it has kept, or use psycopg's connection,
    and neither has a hook. Each object therefore has a subclass of its own class meanwhile.
    """
    for alias, target in targets.items():
        # A registry would keep the sessions of a thread that has ended inside a block.
        target.concord_trap = (alias, on_access)
        target.__class__ = _trap_class(target.__class__)


def remove_traps(targets: Iterable[Any]) -> None:
    """Undo `trap_access` for those objects on which it is in effect."""
    for target in targets:
        if (subclass := type(target)) in _untrapped_classes:
            object.__setattr__(target, "__class__", _untrapped_classes[subclass])
            target.concord_trap = None


def trapped_alias(target: object) -> str | None:
    """Return the alias that `trap_access` has for the object, if any, without accessing it."""
    trap = _trap_of(target)
    return None if trap is None else trap[0]


# Additional connections


def skip_ensure_connection(connection: BaseDatabaseWrapper) -> None:
    """Disable `ensure_connection()` on a connection object that Concord created and opens itself.

    Test runners block that method, but leases are still renewed between tests.
    """
    connection.ensure_connection = lambda: None  # type: ignore[method-assign]


def restore_ensure_connection(connection: BaseDatabaseWrapper) -> None:
    """Undo `skip_ensure_connection`."""
    del connection.ensure_connection


def set_connection(alias: str, connection: BaseDatabaseWrapper) -> None:
    """Make `connections[alias]` return `connection` in this thread.

    Django has one connection for each alias and thread, so swapping it is the only way to run ORM
    code outside a transaction that is already open. The caller must restore the original
    connection.
    """
    connections[alias] = connection


def unset_connection(alias: str) -> None:
    """Drop this thread's connection object, so that Django creates a new one on the next use."""
    del connections[alias]


def detach_session(connection: Any) -> dict[str, Any]:
    """Make a connection object forget its open session. Return the state for `attach_session`."""
    state = {
        "autocommit": connection.autocommit,
        "isolation_level": getattr(connection, "isolation_level", None),
        "pg_version": connection.connection.info.server_version,
    }
    psycopg_patches.restore_wait(connection.connection)  # this thread's deadline
    drop_session(connection)
    return state


def drop_session(connection: Any) -> None:
    """Remove the session from a connection object. Django's `close()` would end the session."""
    connection.connection = None
    if hasattr(connection, "search_path_set_schemas"):  # as django-tenants does in `close()`
        connection.search_path_set_schemas = None


def attach_session(connection: Any, raw: object, state: Mapping[str, Any]) -> None:
    """Do what Django's `connect()` does, but with a session that is already open and set up."""
    vars(connection).update(state, connection=raw, close_at=None, health_check_done=True)
    connection.in_atomic_block = connection.needs_rollback = False
    connection.closed_in_transaction = connection.errors_occurred = False
    connection.savepoint_ids, connection.atomic_blocks, connection.run_on_commit = [], [], []


def set_backend_class(connection: BaseDatabaseWrapper, backend: type[BaseDatabaseWrapper]) -> None:
    """Change the class of a connection object that Concord created, to bypass a backend's pool."""
    connection.__class__ = backend


def set_driver(connection: BaseDatabaseWrapper, driver: object) -> None:
    """Replace the driver module (`psycopg`) of a connection object, until `restore_driver`.

    The replacement, `driver`, opens the connection with a deadline.
    """
    connection.Database = driver  # type: ignore[attr-defined]


def restore_driver(connection: BaseDatabaseWrapper) -> None:
    """Undo `set_driver`, if it is in effect."""
    connection.__dict__.pop("Database", None)


# Migrations


def override_allow_migrate(decide: Callable[..., bool | None]) -> None:
    """Patch `router.allow_migrate` permanently to ask the routers only if `decide` returns None.

    An entry in DATABASE_ROUTERS is not enough: the project need not list Concord's router, its own
    routers may come first, and `override_settings` replaces the list.
    """

    def allow_migrate(db: str, app_label: str, **hints: Any) -> bool:
        if (decision := decide(db, app_label, **hints)) is not None:
            return decision
        return type(router).allow_migrate(router, db, app_label, **hints)

    if "allow_migrate" not in vars(router):
        router.allow_migrate = allow_migrate  # type: ignore[method-assign]


# Flushes


@cache
def replace_plain_truncate(
    build: Callable[[BaseDatabaseWrapper, list[str]], str | None],
    *,
    choose: Callable[[list[str]], list[str]],
) -> None:
    """Let `build(connection, tables)` replace the statement of a PostgreSQL flush, permanently.

    Django has no hook for the flush that ends a `TransactionTestCase` test. Its own statement stays
    if `build` returns None, or if the flush cascades or resets sequences, like `manage.py flush`.
    Either statement empties only the tables that `choose(tables)` returns.
    """
    # Before Django has imported its models, this import would be circular.
    from django.db.backends.postgresql.operations import DatabaseOperations

    operations: Any = DatabaseOperations
    original = operations.sql_flush

    @wraps(original)
    def sql_flush(self: Any, style: Any, tables: list[str], **options: bool) -> Any:
        tables = choose(tables)
        statement = None if any(options.values()) else build(self.connection, tables)
        return [statement] if statement else original(self, style, tables, **options)

    operations.sql_flush = sql_flush


# Forks and gevent


def detach_inherited_pool(connection: Any, inherited: Container[object]) -> Any | None:
    """Make Django forget a connection pool that this forked child inherited from its parent.

    Return the pool, or None if the connection's alias has no pool in `inherited`. Django's
    `close_pool()` cannot be used, because it would end the parent's sessions.
    """
    pools_by_alias = getattr(connection, "_connection_pools", {})
    if pools_by_alias.get(connection.alias) not in inherited:
        return None
    return pools_by_alias.pop(connection.alias)


def make_connections_greenlet_local() -> None:
    """Give each greenlet its own Django database connections.

    gevent's `patch_all()` has the same effect, but only if it runs before Django is imported.
    """
    existing = connections.all(initialized_only=True)
    connections._connections = Local(thread_critical=True)  # type: ignore[attr-defined]
    for connection in existing:
        connection._thread_ident = threading.get_ident()  # type: ignore[attr-defined]
        connections[connection.alias] = connection


def resolve_uninstalled_admin_site() -> None:
    """Give `admin.site` a value if the admin is imported but not in INSTALLED_APPS.

    gevent's `patch_all()` evaluates every lazy object, and evaluating `admin.site` fails if the
    admin is not installed. django-tasks imports the admin even in such a project.
    """
    admin = sys.modules.get("django.contrib.admin")
    if admin is not None and apps.ready and not apps.is_installed("django.contrib.admin"):
        admin.site._wrapped = admin.AdminSite()


# Async code


@cache
def around_sync_to_async(run: Callable[[Callable[[], Any]], Awaitable[Any]]) -> None:
    """Let `run(call)` await each `sync_to_async` call, permanently.

    asgiref has no hook for the cancellation or the end of a call.
    """
    calls: Any = SyncToAsync
    original = calls.__call__

    @wraps(original)
    async def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await run(partial(original, self, *args, **kwargs))

    calls.__call__ = call


# Responses


def before_signal_connect(note: Callable[[Signal], None]) -> None:
    """Pass each signal to `note` when a receiver connects to it, for the life of the process.

    Django has no list of its signals, and `@receiver` leaves no mark on its function.
    """
    original = Signal.connect

    @wraps(original)
    def connect(self: Signal, *args: Any, **kwargs: Any) -> Any:
        note(self)
        return original(self, *args, **kwargs)

    Signal.connect = connect  # type: ignore[method-assign]


def call_on_close(response: Any, callback: Callable[[], object]) -> None:
    """Call `callback` when Django closes the response. `request_finished` does not name it."""
    response._resource_closers.append(callback)


# Signals


def connect_first(signal: Any, receiver: Callable[..., None]) -> None:
    """Connect `receiver` ahead of those that the signal has, for which Django has no option."""
    signal.connect(receiver, weak=False)
    with signal.lock:
        signal.receivers = sorted(signal.receivers, key=lambda entry: entry[1] is not receiver)
        signal.sender_receivers_cache.clear()


# The shell


@cache
def import_first_in_shell(package: str) -> None:
    """Let other apps' models replace those of `package` with the same name in `manage.py shell`.

    Django prefers earlier apps, and its only hook is a `shell` command, which would hide the
    project's own. The patch is permanent.
    """
    command: Any = shell.Command
    get_auto_imports = command.get_auto_imports

    @wraps(get_auto_imports)
    def get_sorted_imports(self: Any) -> list[str]:
        return sorted(get_auto_imports(self), key=lambda path: not path.startswith(f"{package}."))

    command.get_auto_imports = get_sorted_imports
