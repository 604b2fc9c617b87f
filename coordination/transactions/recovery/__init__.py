"""Background recovery and cleanup: the sweeper, orphaned branches and retention."""
