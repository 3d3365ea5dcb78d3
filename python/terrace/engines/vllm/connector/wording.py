"""The client's messages, with the names that a user of the connector knows."""

from __future__ import annotations

from terrace.engines.core import warnings

_OPTION_OF = {"save_ring_bytes": "staging_mib", "load_ring_bytes": "load_ring_mib"}


def with_our_options(message: str) -> str:
    """The client names its own settings, which the connector refuses as options."""
    for theirs, ours in _OPTION_OF.items():
        message = message.replace(theirs, ours)
    return message


class Warnings(warnings.Warnings):
    """For the parts of a worker that load and save."""

    def log(self, text: str) -> None:
        super().log(with_our_options(text))
