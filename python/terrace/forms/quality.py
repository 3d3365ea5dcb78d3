"""The name of this function in release 0.2.0."""

from terrace.evaluation.quality.forms import measure
from terrace.forms import report  # noqa: F401 (callers of measure() use it without an import)

__all__ = ["measure"]
