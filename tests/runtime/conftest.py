"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.django_tasks.task_queues import name
from tests.support.queues.stores import redis_queues
from tests.support.runtime.injected_errors import fail_once
from tests.support.setups.fixtures import all_stores, migrated, project

__all__ = ["all_stores", "fail_once", "migrated", "name", "project", "redis_queues"]
