"""Lists the background processes as the health assessment sees them."""

from typing import Final

from coordination import conf
from coordination.exceptions import CoordinationError
from coordination.health.doctor import Probe, ProbeFinding
from coordination.health.types import Health
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store, sends_heartbeats
from coordination.workers.heartbeats.types import ProcessStatus
from coordination.workers.supervisor import project
from coordination.workers.supervisor.roles import Role, all_queues, has_role, on_demand_roles

ON_DEMAND: Final = "on demand"
NAMES: Final = {
    Role.PREPARE: "worker prepare",
    Role.FINISH: "worker finish",
    Role.CALL: "worker call",
    Role.SWEEP: "sweeper",
    Role.OBSERVE: "observer",
    Role.FLUSH: "cache flusher",
    Role.TASKS: "task worker",
    Role.CONSUME: "consumers",
}


def probes(health: Health) -> list[Probe]:
    """Return one line of the report for each role that the project needs or runs."""
    reason = "no heartbeat was read"
    if not sends_heartbeats():
        reason = "heartbeats need PostgreSQL or a Redis store"
    lines = {
        True: ("is running", ProbeFinding.PRESENT),
        False: ("is not running", ProbeFinding.MISSING),
        None: (f"status unknown: {reason}", ProbeFinding.UNKNOWN),
    }
    states = dict(health.roles)
    # Health is content if a standby, or one of the site's own workers, reads a role's queue.
    unused = [role for role in on_demand_roles(project.read_facts()) if states.get(role)]
    waiting = []
    try:
        for role, reports in _reports(unused).items():
            if not any(map(_is_started_for_concord, reports)):
                del states[role]
                waiting += [role] if any(each.is_on_standby for each in reports) else []
    except CoordinationError:
        states |= dict.fromkeys(unused)
    found = [
        Probe(name=NAMES[role], answered=True, detail=lines[state][0], finding=lines[state][1])
        for role, state in states.items()
    ]
    if waiting:
        detail = f"{', '.join(waiting)} (no process until a task for Concord arrives)"
        found.append(Probe(name=ON_DEMAND, answered=True, detail=detail, finding=ProbeFinding.NOTE))
    return found


def _reports(roles: list[Role]) -> dict[Role, list[ProcessStatus]]:
    """Return the recent reports of the processes that read each role's queue."""
    if not roles or (store := get_heartbeat_store()) is None:
        return {}
    recent = [last.report for last in store.read_reports().heartbeats if not last.is_silent]
    node = conf.current().node
    return {role: [each for each in recent if has_role(each, role, node)] for role in roles}


def _is_started_for_concord(worker: ProcessStatus) -> bool:
    return not worker.is_on_standby and set(worker.queues) <= all_queues(conf.current().node)
