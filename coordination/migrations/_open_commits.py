"""Finishes a database's commits before its `concord_commit` is dropped.

Earlier releases ignore their prepared branches, which would then hold their locks forever.

1. Take the lock that each such commit shares. New blocks do not wait, but use the coordinator.
2. Finish the branches, in any database, of the commits in which this database took part.
3. Import those commits, and delete the records that cannot be imported. No record then names this
   database, so the others can follow in any order.
"""

import logging
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial

from django.apps import apps
from django.core.management import CommandError
from django.db import connections, router
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination import conf, runtime
from coordination.connections.django_db.introspection import writable_aliases
from coordination.kernel.transaction_ids import node_of
from coordination.migrations._lock_attempts import run_with_short_locks
from coordination.runtime import clock
from coordination.transactions.core import branch_names
from coordination.transactions.core.branch_names import BranchName
from coordination.transactions.core.deciding import CommitMember
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import importing, records, recovery
from coordination.transactions.deciding.records import TABLE_LOCK, Prepared
from coordination.transactions.deciding.sessions import Obstacle, Sessions

logger = logging.getLogger(__name__)

WAIT_S = 60.0
RECOVERY_S = 5.0
"""How long `concord run` gets for a branch that the role of `migrate` may not finish."""
POLL_S = 0.2
PAGE = 1_000
IMPORT_PASSES = 3
"""A pass skips a database that is slow to reply, or whose own reverse has locked the table."""

# The first insert adds a page to the index. Neither a rollback nor autovacuum removes it.
_WAS_USED = "SELECT pg_indexes_size('concord_commit') > current_setting('block_size')::int"
_EXCLUDE_COMMITS = f"""
SELECT pg_advisory_xact_lock({TABLE_LOCK}),
    set_config('idle_in_transaction_session_timeout', '0', true)"""
_IDENTITY_IF_WRITABLE = f"""
SELECT {records.IDENTITY} WHERE has_table_privilege(to_regclass('concord_commit'), 'DELETE')
    AND current_setting('transaction_read_only') = 'off'"""
_CALLERS = f"""
SELECT virtualtransaction FROM pg_locks JOIN pg_database d ON d.oid = database
WHERE datname = current_database() AND locktype = 'advisory' AND mode = 'ShareLock'
    AND (classid::bigint << 32 | objid::bigint) = {TABLE_LOCK} AND pid IS NOT NULL"""  # noqa: S608
_HAS_RECORD = "SELECT 1 FROM concord_commit WHERE branch_gid LIKE 'cc:{gid}:%'"
_PAGE = """
SELECT branch_gid, outcome, details FROM concord_commit WHERE branch_gid > '{after}'
    AND starts_with(branch_gid, 'cc:') ORDER BY branch_gid LIMIT {limit}"""
_DELETE = "DELETE FROM concord_commit WHERE branch_gid IN ({keys})"


def finish_commits(schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Finish this database's commits, and admit no new one until the transaction ends.

    Raises CommandError if a branch may still be prepared.
    """
    using = schema_editor.connection.alias
    try:
        run_with_short_locks(schema_editor, _exclude_commits, tables=())
        if _may_have_commits(schema_editor):
            _in_thread(partial(_drain, using))
    except Obstacle as obstacle:
        raise CommandError(
            f"Migration 0075 stays applied in database {using!r}, because a commit may still need "
            f"its records: {obstacle}. Solve that, and run migrate again."
        ) from obstacle


def _exclude_commits(editor: BaseDatabaseSchemaEditor) -> None:
    if _may_have_commits(editor):  # An abandoned branch holds the lock too.
        finish = partial(_finish_own_branches, using=editor.connection.alias)
        _in_thread(partial(_retry, finish, wait_s=RECOVERY_S))
    editor.execute(_EXCLUDE_COMMITS)


def _may_have_commits(editor: BaseDatabaseSchemaEditor) -> bool:
    """Return False for a project without such commits, whose other databases are left alone."""
    if editor.connection.alias in conf.current().atomic_databases:
        return True
    with editor.connection.cursor() as cursor:
        cursor.execute(_WAS_USED)
        return bool(cursor.fetchone()[0])


def _finish_own_branches(sessions: Sessions, *, using: str) -> None:
    for branch in _prepared(sessions, using):
        _resolve(sessions, branch)


def _drain(using: str) -> None:
    with Sessions() as sessions:
        identity = records.identity_of(sessions, using)
        databases = _identities(sessions, using)
        # A caller that has lost its session here may yet prepare elsewhere.
        callers = {alias: _callers(sessions, alias) for alias in databases}
    _retry(partial(_require_ended, callers=callers), wait_s=WAIT_S)
    _retry(partial(_finish_branches, using=using, identity=identity), wait_s=WAIT_S)
    for _ in range(IMPORT_PASSES):
        importing.import_all()
    with Sessions() as sessions:
        _require_members(sessions, using, known=set(databases.values()))
    _retry(partial(_delete_records, using=using, identity=identity), wait_s=WAIT_S)


def _identities(sessions: Sessions, using: str) -> dict[str, str]:
    """Return the databases that may have a branch. An undecided commit is recorded in none."""
    model = apps.get_model("coordination", "CommitRecord")
    identities = {}
    for alias in writable_aliases():
        if alias == using or router.allow_migrate_model(alias, model):
            for (identity,) in sessions.query(alias, _IDENTITY_IF_WRITABLE)[0]:
                identities[alias] = identity
    return identities


def _callers(sessions: Sessions, alias: str) -> set[tuple[str, ...]]:
    return set(sessions.query(alias, _CALLERS)[0])


def _require_ended(sessions: Sessions, *, callers: dict[str, set[tuple[str, ...]]]) -> None:
    for alias, earlier in callers.items():
        if earlier and earlier & _callers(sessions, alias):
            raise Obstacle(alias, "has a block that is still committing")


def _finish_branches(sessions: Sessions, *, using: str, identity: str) -> None:
    def took_part(name: BranchName) -> bool:
        if name.decider_identity == identity:
            return True
        return bool(sessions.query(using, _HAS_RECORD.format(gid=name.gid))[0])

    for alias in _identities(sessions, using):
        for branch in _prepared(sessions, alias):
            if (alias == using or took_part(branch.name)) and not _resolve(sessions, branch):
                node = node_of(branch.name.gid)
                raise Obstacle(alias, f"waits for node {node!r} to finish '{branch.name}'")
        # Otherwise a failover could bring a finished branch back.
        has_standbys = sessions.query(alias, f"SELECT 1 WHERE {records.HAS_STANDBYS}")[0]
        if has_standbys and not records.flush(sessions, "reverse", 0, alias):
            raise Obstacle(alias, "waits for a synchronous standby")


def _prepared(sessions: Sessions, using: str) -> list[Prepared]:
    """Return the branches of every node, because they all use this table."""
    return [
        Prepared(using=using, name=name, age_s=age_s)
        for text, age_s in records.prepared_ages(sessions, using).items()
        if (name := branch_names.parse(text)) is not None
    ]


def _resolve(sessions: Sessions, branch: Prepared) -> bool:
    """Return whether the branch is now finished. Another node's aliases mean nothing here."""
    if branch.age_s < recovery.MIN_AGE_S or node_of(branch.name.gid) != conf.current().node:
        return False
    progress = recovery.resolve(sessions, branch)
    is_finished = progress.is_finished(branch.name.seq)
    if not is_finished and progress.obstacle is not None:
        raise progress.obstacle
    return is_finished


def _require_members(sessions: Sessions, using: str, *, known: set[str]) -> None:
    """Raise Obstacle if a record names a database whose branches were not listed."""
    for page in _committed_records(sessions, using):
        for key, members in page.items():
            for member in members:
                if member.identity not in known:
                    raise Obstacle(
                        member.alias,
                        f"is not the writable database that the record {key} names. Point the "
                        "alias at the original. If that is gone for good, delete the rows of "
                        f"concord_commit whose details contain {member.identity}",
                    )


def _delete_records(sessions: Sessions, *, using: str, identity: str) -> None:
    for alias in _identities(sessions, using):
        for page in _committed_records(sessions, alias):
            keys = [
                f"'{key}'"
                for key, members in page.items()
                if any(member.identity == identity for member in members)
            ]
            if keys:
                sessions.query(alias, _DELETE.format(keys=",".join(keys)))
                logger.warning(
                    "%d finished commits of database %r could not be added to the history.",
                    len(keys),
                    alias,
                )


def _committed_records(
    sessions: Sessions, using: str
) -> Iterator[dict[str, tuple[CommitMember, ...]]]:
    """Yield pages that map a record's key to the members of its commit."""
    after = ""
    while True:
        (rows,) = sessions.query(using, _PAGE.format(after=after, limit=PAGE))
        yield {
            key: records.parse_details(using, key, details).members
            for key, outcome, details in rows
            if Outcome(outcome) is Outcome.COMMITTED
        }
        if len(rows) < PAGE:
            return
        after = rows[-1][0]


def _retry(step: Callable[[Sessions], None], *, wait_s: float) -> None:
    """Repeat a step while a live caller, or the reverse in another database, is in its way."""
    give_up_at = clock.monotonic() + wait_s
    while True:
        try:
            with Sessions() as sessions:
                return step(sessions)
        except Obstacle:
            if clock.monotonic() >= give_up_at:
                raise
        time.sleep(POLL_S)


def _in_thread(work: Callable[[], None]) -> None:
    """Run `work` on connections of its own, outside the migration's transaction."""
    done: Future[None] = Future()

    def run() -> None:
        try:
            work()
            done.set_result(None)
        except BaseException as error:  # noqa: BLE001 - the waiting thread raises it
            done.set_exception(error)
        finally:
            connections.close_all()

    runtime.start_thread(run, "concord-migration").join()
    done.result()
