"""The Redis side of write-back caches: values and the journal of unflushed changes."""
