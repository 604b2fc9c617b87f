"""The printed names of the cases."""

RAW = "raw psycopg TPC, sequential"
IN_FLIGHT = "raw, both in flight (libpq)"
REGISTER = "Concord inline, register form"
QUORUM, ZOOKEEPER = "Concord inline, quorum register", "Concord inline, ZooKeeper"
PAXOS = "Concord inline, Paxos commit"
THREE_PHASE, SAGA = "Concord inline, three-phase", "Concord inline, saga"
FORMS: dict[str, dict[str, str]] = {
    REGISTER: {},
    QUORUM: {"register": "paxos"},
    ZOOKEEPER: {"register": "zookeeper"},
    PAXOS: {"protocol": "paxos"},
    THREE_PHASE: {"protocol": "3pc"},
    SAGA: {"protocol": "saga"},
}
"""The transaction options of each protocol and register."""
LAST_AGENT = "Concord inline, last agent"
BLOCK_BOTH = "distributed_atomic, both written"
BLOCK = "distributed_atomic()"
BLOCK_CELERY = "block with a Celery participant"
WITHOUT_SETTING = "atomic(), without the setting"
WITH_SETTING = "atomic(), with ATOMIC_DATABASES"
TWO_PHASE = "hand-written two-phase commit"
PLAIN_TASK = "plain Celery task that prepares"
TWO_PHASE_TASK = "two-phase commit with a Celery task"
CELERY_1, CELERY_32 = "Concord through Celery, 1", "Concord through Celery, 32"
CHORDS = "naive Celery, chord + chord"
GETS = "naive Celery, send both, get each"
UNAWAITED = "naive Celery, commits not awaited"
DBOS_1, DBOS_32 = "DBOS, two steps, 1 thread", "DBOS, two steps, 32 threads"
