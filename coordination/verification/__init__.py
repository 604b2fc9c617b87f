"""Pure verification tools: a linearizability checker with its models, and a protocol simulator."""
