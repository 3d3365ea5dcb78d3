"""The name of this function in release 0.2.0."""

from terrace.evaluation.quality.forms import measure

__all__ = ["measure"]
