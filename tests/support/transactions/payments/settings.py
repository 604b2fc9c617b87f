"""The settings of a worker or sweeper that takes payments."""

from config.settings import *  # noqa: F403
from config.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "tests.support.transactions.payments"]
