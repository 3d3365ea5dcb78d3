"""What the stored forms of KV need a model for: the small form, scores, and measures of quality.

docs/small-form.md is the manual. `commands`, `memory`, `report` and `texts` need no torch.
"""

# Of the small form, for each value: the default and the limits.
BITS, BITS_MIN, BITS_MAX = 3.1, 1.5, 6.0
CALIBRATION_CONTEXTS = 8
# Of the importance methods. The first two read about as many bytes as the modes fp8 and hot.
BUDGETS = (0.5, 0.35, 0.25, 0.1)

MODES = {
    "plain": "the KV as it is, through a node",
    "fp8": "the yardstick: a cast to float8_e4m3fn, without a node",
    "exact": "hot and cold parts",
    "hot": "hot parts",
    "hot-kvzip": "hot parts with KVzip's score for each layer, head and token",
    "hot-kvzip-token": "hot parts with the mean of these scores for each token",
    "small": "the small form",
}
