"""Stores the members of a hash ring in Redis. Each member has a lease that it must renew."""
