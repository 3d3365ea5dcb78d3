"""The client of every adapter."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import terrace
from terrace import Operation, Result, Status
from terrace.client import data_path_of
from terrace.engines.options import Options
from terrace.engines.warnings import Warnings

_RDMA_OPEN_SECONDS = 5.0  # a session also connects queue pairs


class EngineClient(terrace.Client):
    """With start() and result(), a failure of a node is a miss and a warning in the log."""

    def __init__(self, options: Options, *, open_timeout: float = 2.0, **more: Any) -> None:
        """`more`: further arguments of terrace.Client. terrace.Error: a node refuses the client,
        for example its token. A node that does not answer within `open_timeout` is no error."""
        self.uses_rdma = data_path_of(options.client.get("data_path")) == "rdma"
        self.warn = Warnings(logging.getLogger("terrace")).warn
        if self.uses_rdma:
            open_timeout = max(open_timeout, _RDMA_OPEN_SECONDS)
        super().__init__(**options.client, open_timeout=open_timeout, **more)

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
