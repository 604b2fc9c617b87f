"""The dashboard pages that show whether audits found each of Concord's guarantees to be met."""
