"""The options that all adapters have, and the deadlines that follow from them."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

_BYTES_PER_SECOND = 1 << 30  # a deadline grows as if the nodes delivered at this rate

CLIENT_OPTIONS = (
    "endpoints", "tenant", "token", "token_file", "name", "data_path", "tls_ca_file",
    "tls_certificate_file", "tls_key_file", "tls_name", "follow_cluster", "node_patience",
    "copy_buffer_bytes", "io_threads", "data_connections", "cpus", "rdma_devices",
    "transport_options", "copy_processors", "gpu_direct",
)  # fmt: skip
_SECONDS = (
    lambda value: type(value) in (int, float) and 0 < value < math.inf,
    "a number of seconds",
)
_TEXT = (lambda value: isinstance(value, str), "a text")
FLAG = (lambda value: type(value) is bool, "true or false")
MIB_MAX = 1 << 20
_TEST_DEVICES = r"(test(:\d{1,4})?|cuda:\d{1,3})?"
TEST_DEVICE = (
    lambda value: isinstance(value, str) and bool(re.fullmatch(_TEST_DEVICES, value)),
    '"test", "test:MS" or "cuda:N"',
)


def whole(least: int, most: int) -> tuple[Callable[[Any], bool], str]:
    return (
        lambda value: type(value) is int and least <= value <= most,
        f"a number from {least} to {most}",
    )


# For each option that is not a text: its check, and what that wants.
_CHECKS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "endpoints": (lambda _: True, "a text or a list"),
    "follow_cluster": FLAG,
    "node_patience": (
        lambda value: type(value) in (int, float) and 0.001 <= value <= 10,
        "a number of seconds from 0.001 to 10",
    ),
    "copy_buffer_bytes": (
        lambda value: type(value) is int and (value == 0 or 1 << 20 <= value <= 16 << 30),
        f"a whole number from {1 << 20} to {16 << 30}, or 0",
    ),
    "io_threads": whole(0, 64),
    "data_connections": whole(0, 15),
    "transport_options": (
        lambda value: isinstance(value, (str, Mapping)),
        'a dictionary, or a text such as "rdma_gid_index=3, rdma_mtu_bytes=1024"',
    ),
    "copy_processors": whole(1, 1024),
    "gpu_direct": FLAG,
    **dict.fromkeys(("find_deadline", "load_deadline", "store_deadline"), _SECONDS),
}


def transfer_seconds(size: int) -> float:
    """What `size` bytes add to a deadline."""
    return size / _BYTES_PER_SECOND


@dataclass(frozen=True)
class Options:
    """What an engine's configuration can say about its store."""

    # Of terrace.Client. What is missing comes from the environment, for example TERRACE_ENDPOINTS.
    client: Mapping[str, Any] = field(default_factory=dict)
    # Separates KV that the engine's own names do not, such as other weights under the same name.
    namespace: str = ""
    # Seconds after which a key is a miss. A load or a store gets one more for each GiB.
    find_deadline: float = 0.2
    load_deadline: float = 1.0
    store_deadline: float = 5.0

    def load_seconds(self, size: int) -> float:
        """The deadline of a load of `size` bytes."""
        return self.load_deadline + transfer_seconds(size)

    def hold_seconds(self, size: int, *, is_urgent: bool) -> float:
        """How long a save of `size` bytes may keep the engine from using their memory again.
        `is_urgent`: a request lacks that memory, and waits only as long as for a lookup."""
        deadline = min(self.find_deadline, self.load_deadline) if is_urgent else self.load_deadline
        return deadline + transfer_seconds(size)

    def store_seconds(self, size: int) -> float:
        """The deadline of a save of `size` bytes."""
        return self.store_deadline + transfer_seconds(size)


OPTION_NAMES = (*CLIENT_OPTIONS, "namespace", "find_deadline", "load_deadline", "store_deadline")


def check_option(name: str, value: Any, check: tuple[Callable[[Any], bool], str]) -> None:
    """ValueError: the value fails the check."""
    valid, wanted = check
    if not valid(value):
        raise ValueError(f"Terrace: {name} is {value!r}; it must be {wanted}")


def read_options(given: Mapping[str, Any], also: Sequence[str] = ()) -> Options:
    """ValueError: an option that does not exist, or a wrong value. `also`: the adapter's own
    options, for the message."""
    for name, value in given.items():
        if name == "kv_form":  # an adapter that has it takes it out
            raise ValueError(
                'Terrace has no option "kv_form" here, because this adapter gets KV as opaque '
                "bytes. Remove it, or use the vLLM connector or SGLang's HiCache backend"
            )
        if name not in OPTION_NAMES:
            names = ", ".join((*OPTION_NAMES, *also))
            raise ValueError(f'Terrace has no option "{name}", only {names}')
        check_option(name, value, _CHECKS.get(name, _TEXT))
    return Options(
        client={name: given[name] for name in CLIENT_OPTIONS if name in given},
        **{name: value for name, value in given.items() if name not in CLIENT_OPTIONS},
    )
