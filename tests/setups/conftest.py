"""Makes the project fixtures available to the tests in this folder."""

from tests.support.setups.fixtures import all_stores, migrated, project

__all__ = ["all_stores", "migrated", "project"]
