"""A deterministic simulator of the commit protocols, with virtual time and injected faults."""
