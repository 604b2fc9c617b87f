"""The pure part of queues: value types, retry rules, declarations and events. No I/O."""
