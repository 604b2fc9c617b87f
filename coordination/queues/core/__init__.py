"""Queue logic without I/O: value types, retry rules, queue options and events."""
