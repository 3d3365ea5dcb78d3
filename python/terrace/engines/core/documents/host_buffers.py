"""Host memory that takes part in a few operations of a client."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import terrace
from terrace.buffers import Buffer


@contextlib.contextmanager
def registered(client: terrace.Client, memory: Buffer) -> Iterator[None]:
    """All operations on the memory must end inside the context. Raises terrace.Error."""
    client.register(memory)
    try:
        yield
    finally:
        with contextlib.suppress(terrace.Error):  # the client is closed
            client.unregister(memory)
