"""The client side of write-back caches: sources, durability and the journal flusher."""
