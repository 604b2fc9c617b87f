"""The cache list, the detail page of a cache, and the hash ring page."""
