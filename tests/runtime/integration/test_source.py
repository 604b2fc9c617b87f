"""Rules for the source that keep it working after a fork and after gevent's patching."""

import ast
from pathlib import Path

import coordination

SOURCE = Path(coordination.__file__).parent
PATCHED_NAMES = {
    "queue": {"LifoQueue", "PriorityQueue", "Queue", "SimpleQueue"},
    "select": {"poll", "select"},
    "socket": {"create_connection", "getaddrinfo", "socket", "socketpair"},
    "threading": {"Lock", "Thread", "get_ident", "local"},
    "time": {"sleep"},
}


def nodes(*words, source=SOURCE):
    """Yield the AST nodes of the source files that contain one of the given words."""
    for path in sorted(source.rglob("*.py")):
        text = path.read_text()
        if any(word in text for word in words):
            for node in ast.walk(ast.parse(text)):
                yield path.relative_to(source).as_posix(), node


def test_no_name_that_gevent_patches_is_bound_on_import():
    found = [
        f"{path}: from {node.module} import {alias.name}"
        for path, node in nodes(*(f"from {module} import" for module in PATCHED_NAMES))
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
        if alias.name in PATCHED_NAMES.get(node.module, ())
    ]

    assert found == []


def test_only_the_runtime_package_registers_fork_hooks():
    """`os.register_at_fork` hooks do not run under uWSGI; those of `runtime.register` do."""
    found = {
        path
        for path, node in nodes("register_at_fork")
        if isinstance(node, ast.Attribute) and node.attr == "register_at_fork"
    }

    assert found == {"runtime/children/signal_actions.py", "runtime/hooks.py", "runtime/uwsgi.py"}


def test_locks_of_with_statements_come_from_the_runtime_package():
    """`with threading.Lock():` stays locked if a signal handler raises."""
    found = {
        path
        for path, node in nodes("threading.Lock()", "threading.RLock()")
        if isinstance(node, ast.Call)
        and ast.unparse(node) in ("threading.Lock()", "threading.RLock()")
        and not path.startswith("runtime/")
    }

    # These use a lock as a gate or a flag, without `with`.
    assert found <= {
        "connections/zookeeper/pending_replies.py",
        "locks/client/base_lock.py",
        "transactions/client/group_commit.py",
    }


def is_thread_call(node):
    return isinstance(node, ast.Call) and (
        ast.unparse(node.func).rpartition(".")[2] in ("Thread", "start_thread")
    )


def test_threads_that_start_on_demand_use_the_shared_class():
    """`BackgroundThread` handles idle exit, forks, pauses, errors and interrupted starts."""
    found = {
        path
        for source in (SOURCE, SOURCE.parent / "dashboard")
        for path, node in nodes("Thread(", "start_thread(", source=source)
        if is_thread_call(node) and not path.startswith(("runtime/", "management/"))
    }

    # Their threads do one job, or last as long as a command, and are never started again.
    assert found <= {
        "alerts/delivery.py",
        "alerts/mail.py",
        "workers/beat_reports/reporter.py",
        "celery_outbox/relay.py",
        "celery_outbox/worker/recorder.py",
        "celery_outbox/worker/reporter.py",
        "connections/http.py",
        "connections/sqlite/revocable_transaction.py",
        "connections/thread_pools.py",
        "connections/zookeeper/kazoo_handler.py",
        "connections/zookeeper/store.py",
        "health/doctor/runner.py",
        "membership/client/heartbeat_thread.py",
        "migrations/_build_monitor.py",
        "migrations/_open_commits.py",
        "base/observer/pipeline.py",
        "overview/background_reads.py",
        "queues/client/execution/process_pool.py",
        "queues/client/execution/workers.py",
        "transactions/client/hook_runner.py",
        "transactions/deciding/healing.py",
        "transactions/deciding/pruning.py",
        "transactions/execution/worker_batch.py",
        "workers/heartbeats/neighbours.py",
    }


def test_every_finalizer_is_quiet_at_exit():
    found = [
        path
        for path, node in nodes("__del__")
        if isinstance(node, ast.FunctionDef)
        and node.name == "__del__"
        and "quiet_at_exit" not in map(ast.unparse, node.decorator_list)
    ]

    assert found == []
