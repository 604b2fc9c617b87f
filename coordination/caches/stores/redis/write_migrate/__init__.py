"""The Redis side of write-migrate caches: values that only their owner node may change."""
