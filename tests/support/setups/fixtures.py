"""Fixtures for a project that runs in other processes, with the settings that a test chooses."""

import os

import pytest

from tests.support.setups.launching import migrated_database, new_database, new_project


@pytest.fixture
def project(tmp_path):
    with new_project(tmp_path, new_database(os.environ["DATABASE_URL"])) as project:
        yield project


@pytest.fixture
def migrated(project):
    """Start with Concord's tables, in a test whose settings cannot affect the migrations."""
    with migrated_database() as database:
        project.database.update(database)
        yield


@pytest.fixture
def all_stores(project, zookeeper_hosts, rabbitmq_url):
    stores = project.settings["COORDINATION"]["STORES"]
    options = stores["redis"]["OPTIONS"]
    stores["zookeeper"] = {"BACKEND": "zookeeper", "LOCATION": zookeeper_hosts, "OPTIONS": options}
    stores["rabbitmq"] = {"BACKEND": "rabbitmq", "LOCATION": rabbitmq_url, "OPTIONS": options}
