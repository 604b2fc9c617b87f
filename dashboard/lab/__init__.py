"""The lab page, which simulates two commit protocols side by side with injected faults."""
