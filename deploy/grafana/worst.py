"""Keeps a panel readable in a large fleet: of many nodes, engines, clients or tenants, it draws
only the worst few."""

import enum
import re
from collections.abc import Sequence

from queries import SHOWN

SERIES_MAX = 12  # of a panel, without its sums of the others
# The number of their values grows with the fleet.
FLEET_LABELS = ("instance", "node", "client", "tenant")
Query = tuple[str, str]  # expression and legend

_LABEL = re.compile(r"\{\{\w+\}\}")
_FLEET_NAMES = re.compile(r"\{\{(?:" + "|".join(FLEET_LABELS) + r")\}\}")


class Worst(enum.Enum):
    """Which values a panel keeps."""

    HIGHEST = "topk"
    LOWEST = "bottomk"


def grows_with_fleet(queries: Sequence[Query]) -> bool:
    return any(_FLEET_NAMES.search(legend) for _, legend in queries)


def note(queries: Sequence[Query], worst: Worst) -> str:
    """For the panel's description."""
    count, each = SERIES_MAX // len(queries), " of each kind" if len(queries) > 1 else ""
    return f"Only the {count} {worst.name.lower()}{each} are named."


def worst_values(queries: Sequence[Query], worst: Worst) -> list[Query]:
    """For instant queries."""
    count = SERIES_MAX // len(queries)
    return [(f"{worst.value}({count}, {each})", legend) for each, legend in queries]


def worst_lines(
    queries: Sequence[Query], worst: Worst, *, stacked: bool, keeps_zeros: bool
) -> list[Query]:
    """For range queries. A plain topk would choose anew at each step, and so draw many more lines.
    These choose once, by all the time that the dashboard shows. A stack also gets the sum of the
    others, so that its height is the total."""
    count = SERIES_MAX // len(queries)
    lines = []
    for expression, legend in queries:
        summary = "max" if worst is Worst.HIGHEST and not stacked else "avg"
        scores = f"{summary}_over_time(({expression})[{SHOWN}:$__interval] @ end())"
        if not keeps_zeros:
            scores += " > 0"
        chosen = f"({worst.value}({count}, {scores}))"
        lines.append((f"({expression}) and {chosen}", legend))
        if stacked:
            words = _LABEL.sub("", legend).strip(" :")
            others = f"sum (({expression}) unless {chosen}) > 0"
            lines.append((others, f"others: {words}" if words else "others"))
    return lines
