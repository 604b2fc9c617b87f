"""The heartbeat thread that keeps the calling process a member of a hash ring."""
