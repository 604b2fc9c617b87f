"""The private and undocumented parts of other libraries that Concord uses still exist.

Run this after raising one of the upper bounds in pyproject.toml.
"""

import dis
import inspect
import tomllib
from importlib.resources import files
from pathlib import Path
from pkgutil import resolve_name

import pytest
from django.dispatch import Signal
from packaging.requirements import Requirement

pytestmark = pytest.mark.cases(oldest="all")

ROOT = Path(__file__).resolve().parents[2]

#: Distribution → object → names. `name` is an attribute of the object, `self.name` one that its
#: methods assign, and `name=` an argument of its constructor.
PRIVATE = {
    "amqp": {
        "amqp:Channel": "_METHODS",
        "amqp:Connection": "sock frame_writer self.channels",
        "amqp.method_framing": "frame_writer",
    },
    "asgiref": {
        "asgiref.sync": "_restore_context",
        "asgiref.sync:AsyncToSync": (
            "async_single_thread_context context_to_thread_executor executors"
        ),
        "asgiref.sync:SyncToAsync": "__call__ thread_sensitive_context threadlocal",
    },
    "celery": {
        "billiard.reduction": "register",
        "celery._state": "_apps _tls default_app",
        "celery.app.amqp:AMQP": "Queues _create_task_sender _producer_pool _rtable flush_routes",
        "celery.app.amqp:Queues": "create_missing= self.aliases",
        "celery.app.base:Celery": "_pool _fixups builtin_fixups producer_or_acquire",
        "celery.app.routes:Router": "create_missing= lookup_route route",
        "celery.app.task:Task": "__trace__ _get_exec_options",
        "celery.app.trace": "fast_trace_task trace_task_ret",
        "celery.backends.base:Backend": "meta_from_decoded",
        "celery.utils.dispatch:Signal": (
            "_live_receivers self.lock self.receivers self.sender_receivers_cache"
        ),
        "celery.beat:Scheduler": "self._heap",
        "celery.fixups.django:DjangoWorkerFixup": "close_cache on_task_postrun on_task_prerun",
        "celery.local:Proxy": "_get_current_object",
        "celery.worker.consumer.consumer:Consumer": (
            "connection_for_read on_connection_error_after_connected on_ready self.amqheartbeat "
            "cancel_task_queue _schedule_bucket_request"
        ),
        "celery.worker.consumer.control:Control": "self.box",
        "celery.worker.control": "Panel revoke_by_stamped_headers",
        "celery.worker.pidbox:Pidbox": "self.node",
        "celery.worker.state": "active_requests all_total_count reserved_requests revoked",
    },
    "Django": {
        "django.apps.registry:Apps": "self._pending_operations",
        "django.conf:LazySettings": "_wrapped",
        "django.conf:UserSettingsHolder": "self.default_settings",
        "django.core.cache.backends.db:BaseDatabaseCache": "self._table",
        "django.core.handlers.base:BaseHandler": "make_view_atomic",
        "django.db.backends.base.creation:BaseDatabaseCreation": "deserialize_db_from_string",
        "django.db.backends.base.base:BaseDatabaseWrapper": (
            "self.close_at self.errors_occurred self.health_check_done "
            "_close _commit self._thread_ident self.atomic_blocks self.run_on_commit "
            "self.needs_rollback _rollback _savepoint _savepoint_commit _savepoint_rollback "
            "self.savepoint_ids self.savepoint_state self.run_commit_hooks_on_set_autocommit_on "
            "run_and_clear_commit_hooks validate_no_broken_transaction self.rollback_exc "
            "self.queries_log self.commit_on_exit"
        ),
        "django.db.backends.postgresql.base:DatabaseWrapper": "_connection_pools _set_autocommit",
        "django.db.backends.utils:CursorWrapper": "_execute_with_wrappers _execute _executemany",
        "django.db.models:Model": "_save_table _do_update",
        "django.db.models:QuerySet": "_clone _update self._for_write",
        "django.db.models:Manager": "_queryset_class",
        "django.db.models.options:Options": "_expire_cache self.local_managers",
        "django.db.models.sql:Query": "base_table_class high_mark standard_ordering self.alias_map",
        "django.db.models.sql.datastructures:BaseTable": "as_sql self.table_alias",
        "django.db.utils:DatabaseErrorWrapper": "self.wrapper",
        "django.db.transaction:Atomic": "self._from_testcase using= savepoint= durable=",
        "django.dispatch:Signal": "self.lock self.receivers self.sender_receivers_cache",
        "django.forms:ModelForm": "_post_clean",
        "django.http:StreamingHttpResponse": "self._resource_closers",
        "django.test:SimpleTestCase": "_callSetUp",
        "django.test.runner": "_worker_id",
        "django.test.testcases:_DatabaseFailure": "self.wrapped",
        "django.test.utils": "_TestState",
        "django.utils.connection:BaseConnectionHandler": "self._connections",
    },
    "django-tasks": {"coordination.django_tasks.framework:TaskResult": "_return_value"},
    "django-tenants": {
        "django_tenants.postgresql_backend.base": "FakeTenant",
        "django_tenants.postgresql_backend.base:DatabaseWrapper": (
            "self.include_public_schema self.schema_name self.search_path_set_schemas self.tenant "
            "set_schema set_schema_to_public set_tenant"
        ),
        "django_tenants.postgresql_backend.base:FakeTenant": "schema_name= self.schema_name",
        "django_tenants.utils": "get_tenant_database_alias",
    },
    "kazoo": {
        "kazoo.client:KazooClient": "_call self._connection",
        "kazoo.exceptions": "EXCEPTIONS",
        "kazoo.protocol.connection:ConnectionHandler": (
            "_connect _invoke self._socket self._read_sock self._write_sock"
        ),
        "kazoo.protocol.serialization": (
            "Auth CheckVersion Create Delete GetChildren2 GetData MultiHeader SASL SetACL SetData "
            "Sync Transaction int_struct read_string stat_struct"
        ),
    },
    "kombu": {
        "kombu:Connection": "_reraise_as_library_errors",
        "kombu:Consumer": "_basic_consume self._active_tags",
        "kombu.transport.redis:Channel": "_brpop_start _in_poll _lookup self.Client",
        "kombu.transport.redis:QoS": "ack reject restore_unacked restore_visible",
    },
    "psycopg": {
        "psycopg:Connection": (
            "connection wait self.lock self._adapters self._autocommit _get_tx_start_command"
        ),
        "psycopg:Cursor": "self._query",
        "psycopg.errors": "error_from_result",
        "psycopg.generators": "execute fetch_many",
        "psycopg.waiting": "Ready Wait",
        "psycopg_pool:ConnectionPool": "self._check self._closed self._expire_at",
    },
    "django-redis": {"django_redis.pool:ConnectionFactory": "_pools"},
    "redis": {
        "redis.connection": "URL_QUERY_ARGUMENT_PARSERS parse_url to_bool",
        "redis.connection:AbstractConnection": "_connect self._sock",
    },
}
OF_PYTHON = {
    "_thread:RLock": "_is_owned",
    "asyncio": "_get_running_loop _set_running_loop",
    "asyncio.futures": "_chain_future",
    "asyncio:Task": "_asyncio_awaited_by",
    "asyncio:BaseEventLoop": "self._asyncgens self._default_executor self._ready self._scheduled",
    "atexit": "_clear _run_exitfuncs",
    "importlib._bootstrap": "_handle_fromlist _module_locks",
    "logging": "_handlerList",
    "logging.handlers:QueueListener": "self._thread",
    "multiprocessing.process": "_children",
    "multiprocessing.util": "_exit_function _run_after_forkers",
    "threading": "_active _shutdown _threading_atexits",
    "threading:Thread": "self._target",
    "weakref:finalize": "_registry",
}
USES = [
    (path, name)
    for objects in (*PRIVATE.values(), OF_PYTHON)
    for path, names in objects.items()
    for name in names.split()
]


def exists(path, name):
    owner = resolve_name(path)
    if name.endswith("="):
        return name[:-1] in inspect.signature(owner.__init__).parameters
    if name.startswith("self."):
        return name.removeprefix("self.") in assigned_attributes(owner)
    return hasattr(owner, name)


def assigned_attributes(cls):
    return {
        instruction.argval
        for base in cls.__mro__
        for method in filter(inspect.isfunction, vars(base).values())
        for instruction in dis.get_instructions(method)
        if instruction.opname == "STORE_ATTR"
    }


@pytest.mark.parametrize(("path", "name"), USES)
def test_private_name_exists(path, name):
    assert exists(path, name)


@pytest.mark.parametrize("name", ["_renamed", "self._renamed", "renamed="])
def test_missing_name_is_detected(name):
    assert not exists("kazoo.client:KazooClient", name)


def test_signal_still_holds_each_receiver_in_the_second_place():
    def receiver(**_):
        pass

    signal = Signal()
    signal.connect(receiver, weak=False)

    assert [entry[1] for entry in signal.receivers] == [receiver]


def test_celery_settings_still_hold_their_key_converters():
    assert "_keys" in vars(resolve_name("celery.app.utils:Settings")({}))


def test_celery_still_validates_calls_with_the_task_header():
    assert "__header__" in inspect.getsource(resolve_name("celery.app.task:Task").apply_async)


@pytest.mark.parametrize("name", ["_last_timestamp", "_schedule"])
def test_private_name_of_the_database_scheduler_exists(name):
    # The module cannot be imported unless its app is installed.
    assert f"self.{name} = " in files("django_celery_beat").joinpath("schedulers.py").read_text()


@pytest.mark.parametrize("distribution", PRIVATE)
def test_library_with_private_uses_has_an_upper_bound(distribution):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    declared = {each.name: each for group in groups for each in map(Requirement, group)}

    assert "<" in {bound.operator for bound in declared[distribution].specifier}
