"""The table in which the counter checker keeps its state between audit passes."""

from coordination.counters.observe.checker import CounterAuditState
from coordination.observing.guarantee_checks.checker_state import CheckerStateTable

AUDIT_STATES = CheckerStateTable("concord_counter_watch", CounterAuditState)
