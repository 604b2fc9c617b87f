"""The queue code that runs in the caller's process: publishing, consuming and acknowledging."""
