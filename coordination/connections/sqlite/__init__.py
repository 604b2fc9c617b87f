"""SQLite access: Concord's sidecar file, the project's own file, and wakeups between processes."""
