"""The states of a task, and the events that lead from one to another.

`row_states` turns both tables into the ORM's conditions and assignments. The SQL for batches is
written by hand, and a test applies it and the ORM to a row in every state.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple


class TaskState(Enum):
    """The state of a task's row."""

    WAITING = auto()
    """New, postponed, redriven or retried by hand."""
    RETRYING = auto()
    """An attempt has failed, and another will follow."""
    RUNNING = auto()
    LOST = auto()
    """The worker's heartbeats have stopped, and another attempt will follow."""
    LOST_FINALLY = auto()
    """The worker's heartbeats have stopped during the last attempt."""
    FAILED = auto()
    CANCELLED = auto()
    DISCARDED = auto()
    """The message was gone before the task ran."""
    SUCCESSFUL = auto()


class TaskEvent(Enum):
    """A reason to write a task's row."""

    START = auto()
    HEARTBEAT = auto()
    SUCCEED = auto()
    FAIL = auto()
    FAIL_FINALLY = auto()
    POSTPONE = auto()
    """The attempt does not count, so its start is undone."""
    STOP = auto()
    """The worker has ended the attempt, because the row has a request to stop."""
    CANCEL = auto()
    RETRY = auto()
    REDRIVE = auto()
    """The task's message is back in its queue."""
    DEAD_LETTER = auto()
    """The message is a dead letter, but no worker has recorded a final failure."""
    DISCARD = auto()
    ABANDON = auto()
    """The message is gone after the task ran. The error of its last attempt stands."""


class TaskFacts(NamedTuple):
    """What a row's columns say about its state. In a definition, None matches either value."""

    status: str
    has_receipt: bool | None = None
    is_silent: bool | None = None
    """Whether the heartbeat has expired."""
    is_last: bool | None = None
    is_cancelled: bool | None = None
    is_discarded: bool | None = None
    """Whether the last error is `TaskDiscarded`. The column `is_cancelled` is then set too."""


class TaskTransition(NamedTuple):
    """An event's effect. In a state that is not among `sources`, the event changes nothing."""

    sources: frozenset[TaskState]
    target: TaskState


DEFINITIONS: Final[Mapping[TaskState, TaskFacts]] = {
    TaskState.WAITING: TaskFacts("READY", has_receipt=False),
    TaskState.RETRYING: TaskFacts("READY", has_receipt=True),
    TaskState.RUNNING: TaskFacts("RUNNING", is_silent=False),
    TaskState.LOST: TaskFacts("RUNNING", is_silent=True, is_last=False),
    TaskState.LOST_FINALLY: TaskFacts("RUNNING", is_silent=True, is_last=True),
    TaskState.FAILED: TaskFacts("FAILED", is_cancelled=False),
    TaskState.CANCELLED: TaskFacts("FAILED", is_cancelled=True, is_discarded=False),
    TaskState.DISCARDED: TaskFacts("FAILED", is_cancelled=True, is_discarded=True),
    TaskState.SUCCESSFUL: TaskFacts("SUCCESSFUL"),
}

IMPLIED_FAILURES: Final[Mapping[TaskState, TaskEvent]] = {
    TaskState.LOST: TaskEvent.FAIL,
    TaskState.LOST_FINALLY: TaskEvent.FAIL_FINALLY,
}
"""The event that a reader applies for a lost worker. It is not saved: the worker may return."""

QUEUED: Final = frozenset({TaskState.WAITING, TaskState.RETRYING, TaskState.LOST})
"""The states in which a task's message should be waiting in its queue."""
_IN_ATTEMPT: Final = frozenset({TaskState.RUNNING, TaskState.LOST, TaskState.LOST_FINALLY})
_GIVEN_UP: Final = frozenset({TaskState.FAILED, TaskState.LOST_FINALLY, TaskState.DISCARDED})
_UNSUCCESSFUL: Final = frozenset(TaskState) - {TaskState.SUCCESSFUL}

TRANSITIONS: Final[Mapping[TaskEvent, TaskTransition]] = {
    TaskEvent.START: TaskTransition(_UNSUCCESSFUL - {TaskState.CANCELLED}, TaskState.RUNNING),
    # The first success counts, even if its worker was presumed dead.
    TaskEvent.SUCCEED: TaskTransition(_UNSUCCESSFUL, TaskState.SUCCESSFUL),
    # These five also need the receipt of the row's latest attempt.
    TaskEvent.HEARTBEAT: TaskTransition(_IN_ATTEMPT, TaskState.RUNNING),
    TaskEvent.FAIL: TaskTransition(_IN_ATTEMPT, TaskState.RETRYING),
    TaskEvent.FAIL_FINALLY: TaskTransition(_IN_ATTEMPT, TaskState.FAILED),
    TaskEvent.POSTPONE: TaskTransition(_IN_ATTEMPT, TaskState.WAITING),
    TaskEvent.STOP: TaskTransition(_IN_ATTEMPT, TaskState.CANCELLED),
    # An operator, or the project's code.
    TaskEvent.CANCEL: TaskTransition(QUEUED, TaskState.CANCELLED),
    TaskEvent.RETRY: TaskTransition(_GIVEN_UP | {TaskState.CANCELLED}, TaskState.WAITING),
    TaskEvent.REDRIVE: TaskTransition(_GIVEN_UP, TaskState.WAITING),
    # The sweeper.
    TaskEvent.DEAD_LETTER: TaskTransition(QUEUED, TaskState.FAILED),
    TaskEvent.DISCARD: TaskTransition(QUEUED - {TaskState.LOST}, TaskState.DISCARDED),
    TaskEvent.ABANDON: TaskTransition(QUEUED, TaskState.FAILED),
}


def state_from(facts: TaskFacts) -> TaskState:
    """Return the one state whose definition matches a row."""
    (state,) = (
        state
        for state, definition in DEFINITIONS.items()
        if all(wanted in (None, actual) for wanted, actual in zip(definition, facts, strict=True))
    )
    return state


def allows(state: TaskState, event: TaskEvent) -> bool:
    """Return whether `event` applies to a task in `state`."""
    return state in TRANSITIONS[event].sources


def reported(state: TaskState) -> TaskState:
    """Return the state that `get_result()` and an operator see."""
    return TRANSITIONS[IMPLIED_FAILURES[state]].target if state in IMPLIED_FAILURES else state
