"""Whether an adapter may change the objects of this release of an engine.

A probe finds a missing name, but no changed signature or meaning. A replaced method runs inside the
engine's own loop, where an error ends the engine. So an adapter replaces methods and writes private
fields only under a release that its tests have run.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass

ALLOW_UNTESTED = "allow_untested_release"  # the name of the option, a flag


@dataclass(frozen=True)
class Release:
    """The installed release of an engine."""

    engine: str
    version: str  # as the engine's __version__
    tested_versions: Sequence[str]

    @property
    def is_tested(self) -> bool:
        """The label of a build, as in 0.32.0+cpu, does not make another release."""
        return self.version.partition("+")[0] in self.tested_versions

    def why_restricted(self, allow_untested: bool) -> str:
        """Why the adapter must leave the engine's objects as they are. Empty: it need not."""
        if self.is_tested or allow_untested:
            return ""
        return f"{self._untested()}; set {ALLOW_UNTESTED} to true to override that"

    def warn_of_override(self, allow_untested: bool, log: logging.Logger) -> None:
        """Logs nothing unless the option has an effect."""
        if allow_untested and not self.is_tested:
            log.warning(
                "Terrace: %s. Because %s is true, the adapter replaces methods of the engine all "
                "the same. Remove the option if the engine fails",
                self._untested(),
                ALLOW_UNTESTED,
            )

    def _untested(self) -> str:
        tested = ", ".join(self.tested_versions)
        return f"{self.engine} {self.version} is not a tested release ({tested})"
