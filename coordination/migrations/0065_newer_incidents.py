"""On the way back, ends the open incidents whose causes 0.4 does not know, and would never close."""

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import RunPostgreSQL

END_NEWER_INCIDENTS = """
UPDATE concord_incident SET ended_at = last_seen_at WHERE ended_at IS NULL AND cause NOT IN (
    'database_unreachable', 'broker_unreachable', 'store_unreachable', 'cache_unreachable',
    'not_migrated', 'grant_missing', 'sessions_blocked', 'key_missing', 'all_processes_missing',
    'prepare_worker_missing', 'finish_worker_missing', 'call_worker_missing',
    'participant_worker_missing', 'sweeper_missing', 'observer_missing', 'observer_lagging',
    'flusher_missing', 'task_worker_missing', 'consumer_stopped', 'queue_stalled',
    'consumer_missing', 'data_lost', 'verdict_violated', 'verdict_overdue', 'orphan_branch',
    'commits_stopped', 'aborts_spiking', 'participant_failing', 'in_doubt', 'stuck', 'heuristic',
    'deadlock', 'lock_stuck', 'cache_unflushed', 'cache_dead_letters', 'outbox_stalled',
    'backlog', 'dead_letters', 'vacuum_blocked', 'events_dropped')"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0064_schedule_states")]
    operations = [RunPostgreSQL("", END_NEWER_INCIDENTS, requires="concord_incident")]
