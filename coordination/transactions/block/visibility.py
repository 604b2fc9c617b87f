"""Let a block that has seen another block's commit in one database see it in all.

A commit becomes visible somewhere only once all of its branches are prepared. When a block turns to
another database, each commit that it has seen is therefore visible there, or still prepared. The
block waits for the prepared ones that it may have seen. It may also have learned of a commit before
it began, as a job or a retry does, so it waits a limited time for those that are older than itself.
"""

import math
from functools import partial

from coordination import conf
from coordination.connections.django_db import atomic_blocks, guard_scopes, held_session, patches
from coordination.connections.django_db.connection_state import OWN_SQL
from coordination.connections.django_db.stray_writes import sql_text
from coordination.kernel import sql_write_detection
from coordination.runtime import clock
from coordination.transactions.block import prepared_branches, stuck_branches
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.levels import Levels
from coordination.transactions.block.prepared_branches import OtherBranch, Waiter
from coordination.transactions.core import branch_names, visibility
from coordination.transactions.core.visibility import RecoveryFinding, Seen
from coordination.transactions.deciding import healing, waiting_statements
from coordination.transactions.deciding.sessions import Obstacle

MOMENT_MS = 100
"""How long a branch is left to its caller."""
SLICE_MS = 20
CHECK_EVERY_S = 0.2
HEARSAY_S = 3.0
"""The longest wait for a commit that none of the block's databases has shown."""


class Visibility:
    """The turns of one block from one database to another."""

    def __init__(self, levels: Levels) -> None:
        self._levels = levels
        self._may_query: dict[BlockDatabase, bool | None] = {}
        """The used databases. False while a query would fix the snapshot before the project's."""
        self._up_to_date: BlockDatabase | None = None
        self._is_waiting = False
        self._first_turn_at = math.inf
        self._has_acquired = False

    def note_acquisition(self, store: str) -> None:
        """Note a lock in the database `store`, whose last holder may be in mid-commit elsewhere."""
        self._has_acquired = True
        if self._up_to_date is not None and self._up_to_date.alias != store:
            self._up_to_date = None

    def note_request(self, member: BlockDatabase) -> None:
        """Note that the block may learn something from this database, as by fetching rows."""
        if member is not self._up_to_date and not self._is_waiting:
            self._may_query.setdefault(member, None)
            self._up_to_date = None

    def before_statement(self, member: BlockDatabase, sql: object) -> None:
        """Wait if the block turns to this database. `sql` is None if the statement is unknown."""
        if member is self._up_to_date and self._may_query[member]:
            return
        is_set_up = sql is not None and sql_write_detection.precedes_snapshot(
            sql_text(sql, member.connection)
        )
        stuck = self.turn_to(member, may_query=not is_set_up)
        self._may_query[member] = self._may_query.get(member) or not is_set_up
        if not stuck or is_set_up:
            return
        if isinstance(sql, str) and sql_write_detection.is_single(sql):
            guard = stuck_branches.StatementGuard(stuck, partial(self._require, member))
            member.connection.execute_wrappers.insert(0, guard)
        elif sql is OWN_SQL:
            self._require(member, stuck_branches.with_concords_rows(member.connection, stuck))
        else:
            self._require(member, stuck)

    def turn_to(self, member: BlockDatabase, *, may_query: bool) -> list[OtherBranch]:
        """Wait, unless that needs a query in a transaction that must not have one yet.

        Return the branches that the block has seen, and that cannot be finished now.
        """
        self.note_request(member)
        if member is self._up_to_date or self._is_waiting:
            return []
        stuck: list[OtherBranch] = []
        connection = member.connection
        may_be_shared = self._levels.has_several() and connection.vendor == "postgresql"
        if may_be_shared and not member.is_in_test_case:
            is_fresh = member.has_empty_transaction or held_session.is_idle(connection)
            can_query = may_query and atomic_blocks.is_idle_in_transaction(connection)
            if not member.has_joined or not (is_fresh or can_query):
                return []
            if is_fresh or len(self._may_query) > 1 or self._has_acquired:
                try:
                    self._is_waiting = True
                    stuck = self._wait(Waiter(connection, is_fresh=is_fresh), member)
                finally:
                    self._is_waiting = False
        self._up_to_date = None if stuck else member
        return stuck

    def _wait(self, waiter: Waiter, member: BlockDatabase) -> list[OtherBranch]:
        branches = waiter.prepared()
        started = clock.monotonic()
        self._first_turn_at = min(self._first_turn_at, started)
        if not branches:
            return []
        age_s = started - self._first_turn_at
        self._mark_seen(branches, member, is_fresh=waiter.is_fresh, age_s=age_s)
        healer = healing.of(member.alias)
        for branch in branches:
            if not branch.is_coordinated and branch.age_s >= healing.SUSPECT_AGE_S:
                healer.note_suspect()
                healer.request(every_s=waiting_statements.CHECK_EVERY_S)
        awaited = [branch for branch in branches if branch.seen in (Seen.YES, Seen.MAYBE)]
        young = [branch for branch in awaited if branch.age_s < MOMENT_MS / 1000]
        left = waiter.wait(young, since="prepared", ms=MOMENT_MS)
        left += [branch for branch in awaited if branch not in young]
        return self._wait_for_recovery(waiter, left, started) if left else []

    def _mark_seen(
        self, branches: list[OtherBranch], member: BlockDatabase, *, is_fresh: bool, age_s: float
    ) -> None:
        """Find out which of the branches' commits the block has seen."""
        unknown = [Seen.MAYBE] * len(branches)
        answers = {}
        for other, may_query in self._may_query.items():
            if other is not member and other.has_joined:
                answers[branch_names.tag_of(other.alias)] = (
                    unknown
                    if may_query is False
                    else prepared_branches.shown_in(other.connection, branches)
                )
        has_locks = bool(answers) or self._is_under_lock()
        for number, branch in enumerate(branches):
            by_tag = {tag: column[number] for tag, column in answers.items()}
            decider = by_tag.get(branch.decider_tag or "")
            branch.seen = visibility.has_seen(
                by_tag.values(), decider=decider, may_share_lock=branch.has_readers and has_locks
            )
            may_know_of_it = is_fresh and branch.is_of_block and max(branch.age_s, 0) >= age_s
            if branch.seen is Seen.NO and decider is None and may_know_of_it:
                branch.seen = Seen.MAYBE
                branch.is_hearsay = True

    def _is_under_lock(self) -> bool:
        return self._has_acquired or guard_scopes.is_under_lock()

    def _wait_for_recovery(
        self, waiter: Waiter, branches: list[OtherBranch], started: float
    ) -> list[OtherBranch]:
        healer = healing.of(waiter.connection.alias)
        stuck = []
        while True:
            awaited = []
            waited_s = clock.monotonic() - started
            for branch in branches:
                finding = healer.finding(branch.name, since=started)
                if finding is RecoveryFinding.NO_CONNECTION and waiter.is_fresh:
                    finding = healer.check_on(waiter.connection, branch.name)
                if visibility.must_wait(branch.seen, finding):
                    if not branch.is_hearsay or waited_s < HEARSAY_S:
                        awaited.append(branch)
                elif branch.seen is Seen.YES and finding is RecoveryFinding.OBSTACLE:
                    stuck.append(branch)
            if not awaited:
                return stuck
            branches = self._wait_a_slice(waiter, awaited, started)

    def _require(self, member: BlockDatabase, branches: list[OtherBranch]) -> None:
        """Wait for stuck branches whose rows the block needs. Raises an error at the time limit."""
        waiter = Waiter(member.connection, is_fresh=held_session.is_idle(member.connection))
        healer = healing.of(member.alias)
        started = clock.monotonic()
        try:
            self._is_waiting = True
            while branches:
                healer.needed.update(branch.name for branch in branches)
                branches = self._wait_a_slice(waiter, branches, started)
                check = healer.finished
                for branch in branches:
                    is_hopeless = branch.name in check.stuck and branch.name in check.needed
                    if is_hopeless and check.started_at >= started:
                        raise _stuck_error(member.alias, branch)
        finally:
            self._is_waiting = False

    def _wait_a_slice(
        self, waiter: Waiter, branches: list[OtherBranch], started: float
    ) -> list[OtherBranch]:
        """Have recovery look at the branches, and return those that are left a little later."""
        connection = waiter.connection
        healer = healing.of(connection.alias)
        healer.coordinated.update(branch.name for branch in branches if branch.is_coordinated)
        healer.request(every_s=CHECK_EVERY_S)
        left = waiter.wait(branches, since="statement_timestamp()", ms=SLICE_MS)
        waited_s = clock.monotonic() - started
        required = [branch for branch in left if not branch.is_hearsay]
        if required and waited_s >= conf.current().transactions.deadline_ms / 1000:
            raise _stuck_error(connection.alias, required[0])
        can_help = any(branch.seen is Seen.YES and not branch.is_coordinated for branch in left)
        session = patches.session_of(connection)
        if can_help and waiting_statements.must_use_own_sessions(healer, session, waited_s):
            own = self._levels.postgresql_connections()
            raise waiting_statements.heal_on_own_sessions(connection, own)
        return left


def _stuck_error(using: str, branch: OtherBranch) -> Exception:
    progress = healing.of(using).finished.progress.get(branch.name)
    obstacle = None if progress is None else progress.obstacle
    obstacle = obstacle or Obstacle(using, "has not applied it in time")
    return waiting_statements.stuck_error(using, branch.gid, obstacle)
