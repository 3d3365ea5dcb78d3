"""What the adapters of all engines share. It imports none of them."""
