"""The settings that a test wrote as JSON."""

import json
import os

import pymysql

pymysql.version_info = (2, 2, 1, "final", 0)  # Django checks this as the version of mysqlclient
pymysql.install_as_MySQLdb()

globals().update(json.loads(os.environ["SETUP_SETTINGS"]))
