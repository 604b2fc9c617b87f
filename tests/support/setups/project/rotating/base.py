"""A database backend that reads a new password for each connection, as IAM backends do."""

from pathlib import Path

from django.conf import settings
from django.db.backends.postgresql import base


class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        password = Path(settings.PASSWORD_FILE).read_text()
        return {**super().get_connection_params(), "password": password}
