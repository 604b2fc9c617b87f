"""The page that lists operators' manual actions."""
