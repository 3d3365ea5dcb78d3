"""Methods that leave the KV on a node, and fetch rows again while they decode."""
