"""What stored objects are worth."""

from __future__ import annotations

import ctypes
import math
from dataclasses import dataclass, field

from terrace import _abi

PRIORITIES = ("normal", "low", "high")
# The limits of base/retention.h.
SESSION_BYTES_MAX = 32
_TYPE_BYTES_MAX = 16
_TTL_MAX = 366 * 24 * 3600


def is_tag(text: object, bytes_max: int) -> bool:
    return (
        isinstance(text, str) and len(text) <= bytes_max and text.isascii() and text.isprintable()
    )


@dataclass(frozen=True)
class Retention:
    """For a put. A node ignores it for an object that it has already. ValueError names a field that
    is out of range."""

    priority: str = "normal"  # "low" and "high" count as an eighth and as eight times the uses
    ttl: float = 0  # seconds after which the object is a miss; 0: no limit
    pin: bool = False  # never evicted, within the namespace's quota of pinned bytes
    # Tags for the eviction policy.
    session: str = ""
    type: str = ""  # "system", "document", "history", "answer", "tool", or another
    turn: int = 0  # of the conversation
    # Of the request, by which `terrace purge` selects. Nodes get only a hash of it.
    cache_salt: str = field(default="", repr=False)

    def __post_init__(self) -> None:
        valid = {
            "priority": (self.priority in PRIORITIES, f"one of {', '.join(PRIORITIES)}"),
            "ttl": (
                type(self.ttl) in (int, float) and 0 <= self.ttl <= _TTL_MAX,
                f"0 to {_TTL_MAX} seconds",
            ),
            "pin": (type(self.pin) is bool, "true or false"),
            "session": (
                is_tag(self.session, SESSION_BYTES_MAX),
                f"at most {SESSION_BYTES_MAX} printable ASCII characters",
            ),
            "type": (
                is_tag(self.type, _TYPE_BYTES_MAX),
                f"at most {_TYPE_BYTES_MAX} printable ASCII characters",
            ),
            "turn": (type(self.turn) is int and 0 <= self.turn < 1 << 32, "a whole number from 0"),
            "cache_salt": (isinstance(self.cache_salt, str), "text"),
        }
        for name, (holds, wanted) in valid.items():
            if not holds:
                raise ValueError(f"{name} is {getattr(self, name)!r:.80}; it must be {wanted}")

    def to_c(self) -> _abi.Retention:
        return _abi.Retention(
            size=ctypes.sizeof(_abi.Retention),
            priority=PRIORITIES.index(self.priority),
            pin=self.pin,
            ttl_s=math.ceil(self.ttl),
            session=self.session.encode(),
            type=self.type.encode(),
            turn=self.turn,
            cache_salt=self.cache_salt.encode(errors="replace").replace(b"\0", b"?"),
        )
