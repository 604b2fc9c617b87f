"""SQL used by write-back flushes: watermarks, bulk upserts and version conflict checks."""
