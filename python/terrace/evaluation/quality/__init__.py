"""What approximate KV costs in quality. `command`, `memory` and `report` need no torch."""

# Of the importance methods. The first two read about as many bytes as the modes fp8 and hot.
BUDGETS = (0.5, 0.35, 0.25, 0.1)

MODES = {
    "plain": "the KV as it is, through a node",
    "fp8": "the baseline: a cast to float8_e4m3fn, without a node",
    "exact": "hot and cold parts",
    "hot": "hot parts",
    "hot-kvzip": "hot parts with KVzip's score for each layer, head and token",
    "hot-kvzip-token": "hot parts with the mean of these scores for each token",
    "small": "PCA compression",
}
