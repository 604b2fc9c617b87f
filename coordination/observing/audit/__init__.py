"""What auditors share: a base class, the verdict queries, violation rows and history replay."""
