"""SQLite access: Concord's separate lock file, the project's file, and cross-process wakeups."""
