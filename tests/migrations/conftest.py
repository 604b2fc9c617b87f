"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.formats.old_site import bare_project, old_project
from tests.support.setups.fixtures import migrated, project

__all__ = ["bare_project", "migrated", "old_project", "project"]
