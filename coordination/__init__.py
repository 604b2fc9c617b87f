"""Concord: distributed coordination for Django.

Public names are loaded on first use (PEP 562), because models are not ready when Django imports the
apps in `INSTALLED_APPS`.
"""

import os
from typing import TYPE_CHECKING

from coordination import exceptions
from coordination.kernel.exports import lazy_exports, listed_names

if os.getpid() == 1:  # at once, because the kernel drops stop signals until then
    from coordination.workers.supervisor import container_init

    container_init.restart_under_init()

if TYPE_CHECKING:
    from coordination.celery_outbox.once.decorator import once
    from coordination.connections.django_db.errors import CommitRefused
    from coordination.counters.api import counter
    from coordination.exceptions import (
        BadSignature,
        BoundExceeded,
        ConflictError,
        CoordinationError,
        Deadlock,
        DecryptionFailed,
        HandlerCrashed,
        HandlerTimeout,
        InvalidArgument,
        InvalidName,
        LockLost,
        LockTimeout,
        NoMembers,
        NotOwner,
        NotPermitted,
        NotSupportedByStore,
        OutcomeUnknown,
        QueueFull,
        QueuePaused,
        RegisterForgotten,
        ResultUnavailable,
        StaleReceipt,
        StaleToken,
        StoreUnavailable,
        TransactionAborted,
        UnknownParticipant,
        Unroutable,
    )
    from coordination.fencing.api import fenced_value
    from coordination.kernel.handler_signals import Postpone, Reject
    from coordination.locks.api import lock
    from coordination.locks.barriers import barrier
    from coordination.locks.client.grant import Grant
    from coordination.locks.decorators import locked
    from coordination.locks.elections import election
    from coordination.locks.multilocks import multilock
    from coordination.locks.semaphores import semaphore
    from coordination.queues.api import Delivery, queue
    from coordination.queues.client.message import Message
    from coordination.queues.declared_consumers import consumer
    from coordination.transactions.api import distributed_transaction
    from coordination.transactions.block.api import distributed_atomic
    from coordination.transactions.client.read_fence import aread_fence, read_fence
    from coordination.transactions.participants.context import Context
    from coordination.transactions.participants.registry import TCC, Saga, participant
    from coordination.versions.api import optimistic

__all__ = [
    "TCC",
    "BadSignature",
    "BoundExceeded",
    "CommitRefused",
    "ConflictError",
    "Context",
    "CoordinationError",
    "Deadlock",
    "DecryptionFailed",
    "Delivery",
    "Grant",
    "HandlerCrashed",
    "HandlerTimeout",
    "InvalidArgument",
    "InvalidName",
    "LockLost",
    "LockTimeout",
    "Message",
    "NoMembers",
    "NotOwner",
    "NotPermitted",
    "NotSupportedByStore",
    "OutcomeUnknown",
    "Postpone",
    "QueueFull",
    "QueuePaused",
    "RegisterForgotten",
    "Reject",
    "ResultUnavailable",
    "Saga",
    "StaleReceipt",
    "StaleToken",
    "StoreUnavailable",
    "TransactionAborted",
    "UnknownParticipant",
    "Unroutable",
    "aread_fence",
    "barrier",
    "consumer",
    "counter",
    "distributed_atomic",
    "distributed_transaction",
    "election",
    "exceptions",
    "fenced_value",
    "lock",
    "locked",
    "multilock",
    "once",
    "optimistic",
    "participant",
    "queue",
    "read_fence",
    "semaphore",
]

_MODULES = {
    "CommitRefused": "connections.django_db.errors",
    "Context": "transactions.participants.context",
    "Delivery": "queues.api",
    "Grant": "locks.client.grant",
    "Message": "queues.client.message",
    "Postpone": "kernel.handler_signals",
    "Reject": "kernel.handler_signals",
    "Saga": "transactions.participants.registry",
    "TCC": "transactions.participants.registry",
    "aread_fence": "transactions.client.read_fence",
    "barrier": "locks.barriers",
    "consumer": "queues.declared_consumers",
    "counter": "counters.api",
    "distributed_atomic": "transactions.block.api",
    "distributed_transaction": "transactions.api",
    "election": "locks.elections",
    "fenced_value": "fencing.api",
    "lock": "locks.api",
    "locked": "locks.decorators",
    "multilock": "locks.multilocks",
    "once": "celery_outbox.once.decorator",
    "optimistic": "versions.api",
    "participant": "transactions.participants.registry",
    "queue": "queues.api",
    "read_fence": "transactions.client.read_fence",
    "semaphore": "locks.semaphores",
}
_ERRORS = {name: "exceptions" for name in __all__ if hasattr(exceptions, name)}
if not TYPE_CHECKING:  # a type checker would accept any name
    __getattr__ = lazy_exports(__name__, _ERRORS | _MODULES)
    __dir__ = listed_names(__name__)
