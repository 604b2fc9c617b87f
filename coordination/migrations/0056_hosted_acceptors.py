"""Lets registers and loss detection work on hosted servers. No table or row changes."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0055_heartbeats")]
    operations = [
        ReplaceFunctions("0056_server_identity.sql", requires="concord_consensus_host"),
        ReplaceFunctions("0056_consensus.sql", requires="concord_consensus_host"),
    ]
