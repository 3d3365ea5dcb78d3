"""The client of every adapter."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import terrace
from terrace import Operation, Result, Status
from terrace.client import data_path_of
from terrace.engines.core.features import OptionError
from terrace.engines.core.options import Options
from terrace.engines.core.prefill_timer import PrefillSpeed
from terrace.engines.core.warnings import Warnings, with_cure

log = logging.getLogger("terrace")

_RDMA_OPEN_SECONDS = 5.0  # a session also connects queue pairs
# The client keeps one time for each power of two of a prompt's length.
_TIMED_LENGTHS = [1 << bits for bits in range(8, 21)]
# While a client opens, these mean a wrong value, a missing file, or a refused token or certificate.
_OF_OPTIONS = (
    Status.INVALID_ARGUMENT, Status.NOT_FOUND, Status.UNAUTHENTICATED, Status.PERMISSION_DENIED,
)  # fmt: skip


class RefusedOption(terrace.Error, OptionError):
    """The only terrace.Error that stops an engine."""


class EngineClient(terrace.Client):
    """With start() and result(), a failure of a node is a miss and a warning in the log."""

    def __init__(self, options: Options, *, open_timeout: float = 2.0, **more: Any) -> None:
        """`more`: further arguments of terrace.Client. OptionError: a wrong option or a refused
        token. terrace.Error: any other failure. A node that does not answer within `open_timeout`
        is no error."""
        self.uses_rdma = data_path_of(options.client.get("data_path")) == "rdma"
        self.warn = Warnings(log).warn
        if self.uses_rdma:
            open_timeout = max(open_timeout, _RDMA_OPEN_SECONDS)
        try:
            super().__init__(**options.client, open_timeout=open_timeout, **more)
        except (TypeError, ValueError) as error:
            raise OptionError(str(error)) from error
        except terrace.Error as error:
            if error.status in _OF_OPTIONS:
                raise RefusedOption(error.status, str(error)) from error
            raise

    def _open(self, call: str, name: str, fingerprint: terrace.Fingerprint, *more: object) -> int:
        try:
            return super()._open(call, name, fingerprint, *more)
        except terrace.Error as error:
            why = f'cannot open the namespace "{name}": {with_cure(str(error))}'
            raise terrace.Error(error.status, why) from error

    def warn_if_no_node_answers(self) -> None:
        nodes = self.nodes()
        if not any(node.up for node in nodes):
            names = ", ".join(node.endpoint for node in nodes)
            log.warning("Terrace: no node of %s answers: no hits until one does", names)

    def report_prefill(self, speed: PrefillSpeed) -> None:
        """A lookup then waits for a late node only as long as computing would take."""
        for tokens in _TIMED_LENGTHS:
            self.report_compute(tokens, speed.seconds(tokens))

    def start(
        self, call: Callable[..., Operation], what: object, deadline: float, **options: Any
    ) -> Operation | None:
        """`call` is a method of this client or of a namespace. None: the client refuses it."""
        try:
            return call(what, deadline=deadline, **options)
        except terrace.Error as error:
            self.warn(str(error))
            return None

    def result(self, operation: Operation) -> Result:
        """Blocks until the operation's deadline at the latest."""
        result = operation.wait()
        if has_failed(result):
            self.warn(result.message)
        return result


def has_failed(result: Result) -> bool:
    """An absent key is no failure, and nor is one that was stored already."""
    return result.status not in (Status.OK, Status.NOT_FOUND, Status.ALREADY_EXISTS)
