"""The name of this function in release 0.2.0."""

from terrace.evaluation.quality.report import table

__all__ = ["table"]
