"""Ring members in Redis, as leases."""
