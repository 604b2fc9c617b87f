"""The SQLite lock store, which keeps locks in a sidecar file, and its event reader."""
