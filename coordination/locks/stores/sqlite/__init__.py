"""The SQLite lock store and its event reader. Locks are kept in a separate file, the sidecar."""
