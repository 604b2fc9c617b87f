"""Django system checks for Concord. Importing this package registers them.

Most checks only read settings. Those that contact the servers run only when a database is named
(``manage.py check --database default``) and in ``manage.py concord doctor``. ``check --deploy``
also queries the databases that must commit together. The ids are stable, and
docs/reference/checks.md lists them.
"""

from coordination.health.checks.alerting import check_alert_mail_backend, check_alerts
from coordination.health.checks.celery_setup import (
    OP_ID_TTL_MS_MIN,
    check_celery,
)
from coordination.health.checks.configuration import (
    check_ambiguous_values,
    check_caches,
    check_misnamed_settings,
    check_no_failpoints,
    check_settings,
)
from coordination.health.checks.databases import (
    check_coordinator,
    check_database_stores,
    check_durable_databases,
    check_last_resources,
    check_participants,
    vendor_of,
)
from coordination.health.checks.encryption import check_cipher
from coordination.health.checks.jobs import (
    check_consumers,
    check_schedule_backends,
    check_schedules,
)
from coordination.health.checks.libraries import (
    check_backport_imports,
    check_beat_versions,
    check_broker_client,
    check_optional_packages,
    check_tasks_framework,
)
from coordination.health.checks.login import check_login_page, check_login_throttle
from coordination.health.checks.registration import TAG, Check
from coordination.health.checks.servers import check_servers
from coordination.health.checks.shared_commits import check_atomic_databases, check_shared_commits
from coordination.health.checks.signing import check_signing_key, check_signing_on_deploy
from coordination.health.checks.stores import (
    check_acceptors,
    check_redis_is_not_shared,
    check_redis_urls,
    check_server_settings,
    check_store_clients,
    check_store_files,
)
from coordination.health.checks.tenants import check_tenant_apps

__all__ = [
    "OP_ID_TTL_MS_MIN",
    "TAG",
    "Check",
    "check_acceptors",
    "check_alert_mail_backend",
    "check_alerts",
    "check_ambiguous_values",
    "check_atomic_databases",
    "check_backport_imports",
    "check_beat_versions",
    "check_broker_client",
    "check_caches",
    "check_celery",
    "check_cipher",
    "check_consumers",
    "check_coordinator",
    "check_database_stores",
    "check_durable_databases",
    "check_last_resources",
    "check_login_page",
    "check_login_throttle",
    "check_misnamed_settings",
    "check_no_failpoints",
    "check_optional_packages",
    "check_participants",
    "check_redis_is_not_shared",
    "check_redis_urls",
    "check_schedule_backends",
    "check_schedules",
    "check_server_settings",
    "check_servers",
    "check_settings",
    "check_shared_commits",
    "check_signing_key",
    "check_signing_on_deploy",
    "check_store_clients",
    "check_store_files",
    "check_tasks_framework",
    "check_tenant_apps",
    "vendor_of",
]
