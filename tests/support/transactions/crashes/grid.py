"""List every crash to test (the crash grid), based on the failpoints in the code.

Each kind of process (caller, worker, sweeper) first runs each kind of transaction without faults.
That shows which failpoints it passes, and so where a crash can happen.
"""

import random
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from tests.support.transactions.crashes.grid_participants import MODES, is_final
from tests.support.transactions.crashes.grid_runner import ACTORS, Scene, Shape
from tests.support.transactions.payments import participants

CODE = Path(__file__).resolve().parents[4] / "coordination"
HIT = re.compile(r"\bhit\(\s*\"?([^)\"]*)")
ELSEWHERE = ("forget.", "import.", "pack.")
"""Failpoints outside running transactions; the tests of pruning, import and packing cover them."""

ROW, KEEPER, QUORUM = "database", "keeper", "paxos"
PROTOCOLS = ("2pc", "3pc", "saga", "paxos")
SERVERS = {
    "postgresql": (ROW, KEEPER, QUORUM),
    "zookeeper leader": (KEEPER, QUORUM),
    "acceptor": (QUORUM,),
}
"""Maps each server to the registers that depend on it."""
VARIANTS = ("external", "counter hold", "queue hold")
"""The modes that vary `tcc`, `saga` or `outbox`, which cover every protocol and register."""
VICTIMS = ("caller", "worker", "sweeper", *SERVERS)

Steps = dict[tuple[str, Shape], frozenset[str]]


@dataclass(frozen=True, slots=True)
class Death:
    """One planned crash: the process or server to kill, and the actor, transaction shape and
    failpoint that trigger it.
    """

    victim: str
    actor: str
    step: str
    shape: Shape


def declared() -> set[str]:
    """Return the transaction failpoints that appear in the code and in the external steps."""
    files = [*(CODE / "transactions").rglob("*.py"), CODE / "queues" / "participants.py"]
    files.append(Path(participants.__file__))
    names = {name for file in files for name in HIT.findall(file.read_text())}
    return {name for name in names if not name.startswith(ELSEWHERE)}


def shapes() -> Iterator[Shape]:
    """Yield the combinations that the choosing guide allows."""
    for protocol, register, mode in product(PROTOCOLS, (ROW, KEEPER, QUORUM), MODES):
        if protocol == "paxos" and register != QUORUM:
            continue
        if is_final(mode) and protocol != "saga" and (protocol, register) != ("2pc", ROW):
            continue
        if mode == "nested" and protocol in ("saga", "paxos"):
            continue
        if mode.startswith(("result", *VARIANTS)) and protocol not in ("2pc", "saga"):
            continue
        if mode.startswith(VARIANTS) and register != ROW and mode != "external pivot":
            continue
        yield Shape(protocol, register, mode)


def brought_forward() -> Iterator[tuple[str, Shape]]:
    """Return each pair of a process that advances a transaction and a transaction shape.

    A sweeper behaves the same for every branch mode.
    """
    for shape, actor in product(shapes(), ACTORS):
        if shape.mode == "xa" or not actor.startswith("sweeper"):
            yield actor, shape


def rehearsed(scene: Scene) -> Steps:
    """Return the failpoints that each actor passes. All external registers share the same ones."""
    steps = {
        (actor, shape): scene.steps(actor, shape)
        for actor, shape in brought_forward()
        if shape.register != KEEPER
    }
    for actor, shape in brought_forward():
        if shape.register == KEEPER:
            steps[actor, shape] = steps[actor, Shape(shape.protocol, QUORUM, shape.mode)]
    return steps


def deaths(steps: Steps) -> Iterator[Death]:
    """Return every possible crash."""
    for (actor, shape), reached in steps.items():
        servers = [name for name, registers in SERVERS.items() if shape.register in registers]
        for step, victim in product(sorted(reached), [actor.split()[0], *servers]):
            yield Death(victim, actor, step, shape)


def drawn(every: Iterable[Death], *, seed: int, least: int) -> list[Death]:
    """Sample crashes in random order, starting with those that add new coverage."""
    left = list(every)
    random.Random(seed).shuffle(left)
    met: set[tuple[str, ...]] = set()
    chosen: list[Death] = []
    others: list[Death] = []
    for death in left:
        meets = met_in(death)
        (others if meets <= met else chosen).append(death)
        met |= meets
    return chosen + others[: max(0, least - len(chosen))]


def met_in(death: Death) -> set[tuple[str, ...]]:
    """Return the pairs of properties that the sample must cover."""
    shape = death.shape
    return {
        (death.victim, death.step),
        (shape.protocol, death.victim),
        (shape.mode, shape.register),
    }
