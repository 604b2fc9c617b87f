"""Ring members in ZooKeeper, as ephemeral nodes."""
