"""Wraps client libraries in `wrapt` proxies, as Datadog, New Relic and Elastic APM do."""

import sqlite3

import psycopg
import wrapt
from celery.app import trace
from celery.app.task import Task
from redis import Redis


class TracedCursor(wrapt.ObjectProxy):
    def __enter__(self):
        self.__wrapped__.__enter__()
        return self

    def execute(self, *args, **kwargs):
        self.__wrapped__.execute(*args, **kwargs)
        return self


class TracedConnection(wrapt.ObjectProxy):
    def cursor(self, *args, **kwargs):
        return TracedCursor(self.__wrapped__.cursor(*args, **kwargs))

    def execute(self, *args, **kwargs):
        return self.cursor().execute(*args, **kwargs)


def _connect(connect, _instance, args, kwargs):
    return TracedConnection(connect(*args, **kwargs))


def _call(function, _instance, args, kwargs):
    return function(*args, **kwargs)


def _build_tracer(build, _instance, args, kwargs):
    name, task, *others = args
    return build(name, wrapt.FunctionWrapper(task, _call), *others, **kwargs)


def install(replace=setattr):
    """Instrument this process. With `monkeypatch.setattr` as `replace`, the test undoes it."""
    for owner, name, wrapper in [
        (psycopg, "connect", _connect),
        (psycopg.Connection, "connect", _connect),
        (sqlite3, "connect", _connect),
        (sqlite3.dbapi2, "connect", _connect),
        (Redis, "execute_command", _call),
        (Task, "apply_async", _call),
        (trace, "build_tracer", _build_tracer),
    ]:
        replace(owner, name, wrapt.FunctionWrapper(vars(owner)[name], wrapper))
