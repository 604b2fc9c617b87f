"""The lock list and the detail page of a lock, semaphore, election or barrier."""
