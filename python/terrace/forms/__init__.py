"""What the stored forms of KV need a model for: the small form, and scores.

docs/engines/compression.md is the manual. `texts` needs no torch.
"""

# Of the small form, for each value: the default and the limits.
BITS, BITS_MIN, BITS_MAX = 3.1, 1.5, 6.0
CALIBRATION_CONTEXTS = 8
