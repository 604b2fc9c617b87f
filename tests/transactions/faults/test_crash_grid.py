"""Any crash, at any failpoint and under any protocol, leaves transactions atomic and able to end.

About 150 crashes are sampled. `GRID_SEED` selects another sample, and `make soak` runs them all.
"""

import os
import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import cycle, islice, product
from pathlib import Path

import pytest

from config.servers import Servers
from coordination import conf
from coordination.base.observer.records import Verdict, Violation
from coordination.consensus.stores.paxos.store import PaxosRegisters
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.recovery import open_holds, orphans
from coordination.transactions.stores.tables import Transaction
from tests.support.consensus.fixtures import (
    ALIASES as NUMBERS,
)
from tests.support.consensus.fixtures import (
    RedisQuorumServers,
)
from tests.support.databases import ALIASES
from tests.support.http.example_service import (
    ExampleServiceProcess,
    routed_service,
    started_service,
)
from tests.support.locks.zookeeper_ensemble import Ensemble
from tests.support.transactions import broker
from tests.support.transactions.crashes import grid
from tests.support.transactions.crashes.grid import Death
from tests.support.transactions.crashes.grid_participants import (
    CENTS,
    REFUSED,
    Books,
    books,
    is_final,
    mails,
    own_counter,
    own_queue,
)
from tests.support.transactions.crashes.grid_runner import Scene, Shape, all_ended, crash_postgresql
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.payments.provider import CHARGED, REFUNDED, running_provider
from tests.support.transactions.saga_runs import EXPIRED

__all__ = ["routed_service", "started_service"]

SOAKS = "SOAK_MINUTES" in os.environ
pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.timeout(0 if SOAKS else 900),
]
SEED = int(os.environ.get("GRID_SEED", "1"))
LEAST = 100
AT_ONCE = 24
"""How many processes are paused for one server crash. Each connects to every database."""

EVERYWHERE = {
    "tx.begin",
    "tx.decide",
    "tx.publish",
    "branch.prepare",
    "branch.vote",
    "branch.finish",
    "branch.ack",
    "tx.register.after",
    "sweep.lease.after",
}
"""The failpoints that every protocol passes. The others depend on a branch's form or mode."""


@pytest.fixture
def scene(
    transactional_db: None,
    ensemble: Ensemble,
    servers_of_quorum: RedisQuorumServers,
    elect: Callable[..., PaxosRegisters],
    service: ExampleServiceProcess,
    tmp_path: Path,
    request: pytest.FixtureRequest,
) -> Iterator[Scene]:
    """Provide empty accounts, and registers in a ZooKeeper ensemble and in a quorum."""
    place = f"{ensemble.hosts}/test-{secrets.token_hex(4)}"
    # Each child opens a new session. If that timed out, the child would miss its failpoint.
    options = {"CONNECT": 15, "DEADLINE": 15}
    keeper = {"keeper": {"BACKEND": "zookeeper", "LOCATION": place, "OPTIONS": options}}
    # The ensemble whose leader is killed is also one of the acceptors.
    last = "keeper" if "zookeeper leader" in request.node.name else "three"
    elect(servers_of_quorum.stores() | keeper, (*NUMBERS[:2], last))
    broker.clear()
    with (
        books(service),
        running_provider() as provider,
        closing(Scene(tmp_path, provider)) as scene,
    ):
        yield scene
    broker.clear()


class Plan:
    """The sample of crashes, shared by all tests in this module."""

    def __init__(self) -> None:
        self.steps: grid.Steps = {}
        self.deaths: list[Death] = []

    def drawn_by(self, scene: Scene) -> Plan:
        if not self.deaths:
            self.steps = grid.rehearsed(scene)
            scene.settle()
            assert_committed(scene)
            every = list(grid.deaths(self.steps))
            least = len(every) if SOAKS else LEAST
            self.deaths = grid.drawn(every, seed=SEED, least=least)
        return self


@pytest.fixture(scope="module")
def _plan() -> Plan:
    return Plan()


@pytest.fixture
def plan(_plan: Plan, scene: Scene) -> Plan:
    return _plan.drawn_by(scene)


def assert_committed(scene: Scene) -> None:
    """Assert that without faults every kind of transaction commits, except those that must
    abort.
    """
    committed = set(Transaction.objects.filter(outcome="committed").values_list("gid", flat=True))
    found = {begun.shape for gid, begun in scene.begun.items() if gid in committed}
    asked = {begun.shape for begun in scene.begun.values()}
    assert found == {shape for shape in asked if not shape.mode.endswith(REFUSED)}


def assert_whole(scene: Scene, service: ExampleServiceProcess) -> None:
    """Assert that every transaction is atomic, nothing is left over, and the auditor agrees."""
    held, posted, wrong = Books(service), 0, []
    rows = {row.gid: row for row in Transaction.objects.all()}
    for gid, begun in scene.begun.items():
        done = gid in rows and rows[gid].outcome == "committed"
        posted += done and begun.shape.mode == "outbox"
        if held.of(begun.account) != (CENTS * done, 0, 0):
            wrong.append((gid, done, begun, held.of(begun.account)))
        if not agrees_outside(scene, gid, is_committed=done):
            wrong.append((gid, done, begun, scene.provider.states(gid)))
    assert wrong == []
    assert scene.provider.overlaps == []
    holds, _ = open_holds.list_holds()
    assert [hold for hold in holds if hold.gid in scene.begun] == []
    assert [row.reason for row in rows.values() if "ResultUnavailable" in row.reason] == []
    assert {row.heuristic for row in rows.values()} == {""}
    assert [prepared(using) for using in ALIASES] == [[], [], []]
    assert (mails().stats().ready, mails().stats().held) == (posted, posted)

    auditor = AtomicityAuditor("default", node=conf.current().node)
    while auditor.step():
        pass
    assert not Transaction.objects.filter(audited_at=None).exists()
    assert list(Violation.objects.values_list("gid", "kind", "sentence")) == []
    verdict = Verdict.objects.get(name="atomicity")
    assert (verdict.state, verdict.checked) == ("HOLDS", len(rows))


def agrees_outside(scene: Scene, gid: str, *, is_committed: bool) -> bool:
    """Return whether the provider, or the transaction's own counter or queue, shows the outcome."""
    mode = scene.begun[gid].shape.mode
    if mode.startswith("external"):
        return scene.provider.states(gid) in ([[CHARGED]] if is_committed else [[], [REFUNDED]])
    if mode.startswith("counter hold"):
        return own_counter(gid).get() == is_committed
    if mode.startswith("queue hold"):
        return own_queue(gid).stats().ready == is_committed
    return True


def test_grid_covers_every_failpoint_in_the_code(plan: Plan) -> None:
    """This fails if a failpoint is reached by no scenario or is missing from the sample."""
    reached = {(shape.protocol, step) for (_, shape), steps in plan.steps.items() for step in steps}
    assert {step for _, step in reached} == grid.declared()
    everywhere = {step for step in grid.declared() if step.startswith((*EVERYWHERE,))}
    assert {(protocol, step) for protocol in grid.PROTOCOLS for step in everywhere} <= reached

    met = {(death.shape.mode, death.shape.register) for death in plan.deaths}
    assert met == {(shape.mode, shape.register) for shape in grid.shapes()}
    victims = Counter((death.shape.protocol, death.victim) for death in plan.deaths)
    print(f"\nseed {SEED}: {len(plan.deaths)} deaths, by protocol and victim: {dict(victims)}")
    assert len(plan.deaths) >= LEAST


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("victim", ["caller", "worker", "sweeper"])
def test_process_killed_at_any_step_only_delays_the_transaction(
    victim: str, scene: Scene, plan: Plan, service: ExampleServiceProcess
) -> None:
    for some in batches(plan, victim):
        for death in some:
            scene.kill(death.actor, death.shape, death.step)
        scene.settle()

    assert_whole(scene, service)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("actor", ["caller", "worker"])
def test_result_survives_a_kill_at_every_step(
    actor: str, scene: Scene, service: ExampleServiceProcess
) -> None:
    for protocol, mode in product(("2pc", "saga"), ("result", "result refused")):
        shape = Shape(protocol, grid.ROW, mode)
        for step in sorted(scene.steps(actor, shape)):
            scene.kill(actor, shape, step)
        scene.settle()

    assert_committed(scene)
    assert_whole(scene, service)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("actor", ["caller", "worker"])
@pytest.mark.parametrize("protocol", ["2pc", "saga"])
def test_no_payment_is_forgotten_if_the_deadline_passes_after_a_kill_at_any_step(
    protocol: str, actor: str, scene: Scene, service: ExampleServiceProcess
) -> None:
    """In the rest of the grid there is time to repeat the step, which hides a forgotten charge."""
    for mode in ("external saga", "external tcc", "external pivot"):
        shape = Shape(protocol, grid.ROW, mode)
        for step in sorted(scene.steps(actor, shape)):
            scene.kill(actor, shape, step)
    execute("default", EXPIRED)
    scene.settle()

    assert_whole(scene, service)
    for gid, begun in scene.begun.items():
        if begun.step == "provider.paid":
            assert scene.provider.states(gid) == [
                CHARGED if is_final(begun.shape.mode) else REFUNDED
            ]


def batches(plan: Plan, victim: str) -> Iterator[list[Death]]:
    """Split the crashes of one kind of process or server into batches of at most `AT_ONCE`."""
    deaths = iter([death for death in plan.deaths if death.victim == victim])
    while some := list(islice(deaths, AT_ONCE)):
        yield some


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("victim", grid.SERVERS)
def test_server_crash_at_any_step_only_delays_the_transaction(
    victim: str,
    scene: Scene,
    plan: Plan,
    service: ExampleServiceProcess,
    servers: Servers,
    ensemble: Ensemble,
    servers_of_quorum: RedisQuorumServers,
) -> None:
    acceptors = cycle(servers_of_quorum.servers.values())
    deeds = {
        "postgresql": partial(crash_postgresql, servers),
        "zookeeper leader": lambda: ensemble.leader.kill(),  # noqa: PLW0108 - another each time
        "acceptor": lambda: next(acceptors).kill(),
    }
    for some in batches(plan, victim):
        gids = [scene.stop(death.actor, death.shape, death.step) for death in some]
        deeds[victim]()
        # Run one at a time where no transaction may be delayed, not even by the others.
        scene.go_on(together=victim != "acceptor")
        if victim == "acceptor":
            at_it = zip(some, gids, strict=True)
            assert_nobody_waits([gid for death, gid in at_it if death.actor == "caller"])
        ensemble.heal()
        servers_of_quorum.heal()
        scene.settle()

    assert_whole(scene, service)


def assert_nobody_waits(gids: list[str]) -> None:
    """Assert that callers decide and apply without a sweeper, although an acceptor is dead."""
    rows = Transaction.objects.filter(gid__in=gids)
    assert {row.gid for row in rows if row.outcome is None} == set()
    left = [branch.gid for using in orphans.aliases() for branch in orphans.prepared(using)]
    assert set(left) & set(gids) == set()


def test_two_phase_commit_waits_for_its_register_and_reports_it(
    scene: Scene,
    service: ExampleServiceProcess,
    servers_of_quorum: RedisQuorumServers,
    elect: Callable[..., PaxosRegisters],
) -> None:
    """One dead acceptor delays nothing, so this test kills a majority."""
    elect(servers_of_quorum.stores(), deadline_s=0.2, bootstrapped=False)
    gid = scene.stop("caller", Shape("2pc", grid.QUORUM, "xa"), "branch.vote.before")
    for alias in ("one", "two"):
        servers_of_quorum.servers[alias].kill()
    scene.go_on(together=True)
    while (told := stuck_transactions.explain_transaction(gid)).since_ms < 1_000:
        assert not all_ended()
    print(f"\n{told.sentence}")

    assert told.next == f"its register on {grid.QUORUM!r} to return the outcome"
    assert (len(prepared("bank_a")), len(prepared("bank_b"))) == (1, 1)
    servers_of_quorum.heal()
    scene.settle()
    assert_whole(scene, service)
