"""How the event log is stored: as rows and as compact batches, and how both are read and pruned."""
