"""Interprets the first warp of a kernel's PTX, and counts its instructions and its waits.

It knows integer instructions, one shared variable, and no local memory. Anything else raises.
"""

import collections
import dataclasses
import functools
import operator
import re
from collections.abc import Callable, Iterator

THREADS = 32
FREE = ("mov", "cvt", "cvta")  # the assembler removes most of them
OPERATIONS: dict[str, Callable[..., int]] = {
    **{name: getattr(operator, name) for name in ("add", "sub", "mul", "neg", "xor")},
    **{name: getattr(operator, name) for name in ("eq", "ne", "lt", "le", "gt", "ge")},
    **dict.fromkeys(FREE, int),
    "and": operator.and_,
    "or": operator.or_,
    "not": operator.invert,
    "div": operator.floordiv,
    "rem": operator.mod,
    "min": min,
    "max": max,
    "popc": int.bit_count,
    "clz": lambda a: 32 - a.bit_length(),
    "shl": lambda a, b: a << min(b, 64),
    "shr": operator.rshift,
    "mad": lambda a, b, c: a * b + c,
    "selp": lambda a, b, c: a if c else b,
    "bfe": lambda a, at, bits: a >> at & (1 << bits) - 1,
    "bfi": lambda a, b, at, bits: b ^ (b ^ a << at) & (1 << bits) - 1 << at,
    "prmt": lambda a, b, c: sum(
        ((b << 32 | a) >> 8 * (c >> 4 * i & 7) & 255) << 8 * i for i in range(4)
    ),
}


@dataclasses.dataclass
class Phase:
    """What runs up to a barrier."""

    runs: collections.Counter[int] = dataclasses.field(default_factory=collections.Counter)
    waits: int = 0  # for loads from global memory; all loads in flight arrive together


class Kernel:
    def __init__(self, ptx: str) -> None:
        self.code: list[tuple[str | None, list[str], list[str]]] = []
        self.labels: dict[str, int] = {}
        for text in ptx.split("\n{\n", 1)[1].splitlines():
            line = text.split("//")[0].strip()
            if line.endswith(":"):
                self.labels[line[:-1]] = len(self.code)
            elif found := re.fullmatch(r"(?:@(!?%\w+)\s+)?(\w[\w.]*)\s*(.*);", line):
                operands = re.findall(r"\{[^}]*\}|\[[^\]]*\]|[^,\s]+", found[3])
                self.code.append((found[1], found[2].split("."), operands))


class Warp:
    """`memory` has a byte for each valid address. Any other access raises KeyError."""

    def __init__(self, kernel: Kernel, parameters: list[int], memory: dict[int, int]) -> None:
        self.kernel, self.parameters, self.memory = kernel, parameters, memory
        self.shared = dict.fromkeys(range(48 << 10), 0xDB)
        self.loads: collections.Counter[int] = collections.Counter()  # by global address

    def run(self) -> Iterator[Phase]:
        """If the threads take different branches, the warp pays for all of them."""
        for phases in zip(*(_Thread(self, i).run() for i in range(THREADS)), strict=True):
            joined = Phase(waits=max(phase.waits for phase in phases))
            for phase in phases:
                joined.runs |= phase.runs
            yield joined


@functools.cache
def _bits(kind: str) -> int:
    return 1 if kind == "pred" else int(kind[1:])


def _as(kind: str, number: int) -> int:
    bits = _bits(kind)
    number &= (1 << bits) - 1
    return number - (1 << bits) if kind[0] == "s" and number >> bits - 1 else number


class _Thread:
    def __init__(self, warp: Warp, number: int) -> None:
        self.warp, self.phase = warp, Phase()
        self.registers = {"%tid.x": number, "%ctaid.x": 0, "%nctaid.x": 1}
        self.in_flight: set[str] = set()

    def run(self) -> Iterator[Phase]:
        at = 0
        while True:
            guard, name, operands = self.warp.kernel.code[at]
            self.phase.runs[at] += name[0] not in FREE
            at += 1
            if guard and bool(self.value(guard.lstrip("!"))) == guard.startswith("!"):
                continue
            if name[0] == "ret":
                yield self.phase
                return
            if name[0] in ("bar", "barrier"):
                yield self.phase
                self.phase = Phase()
            elif name[0] == "bra":
                at = self.warp.kernel.labels[operands[0]]
            elif name[:2] == ["ld", "param"]:
                self.registers[operands[0]] = self.warp.parameters[int(operands[1][-2])]
            elif name[0] in ("ld", "st"):
                self.access(name, *(operands if name[0] == "st" else operands[::-1]))
            else:
                self.registers[operands[0]] = self.compute(name, operands[1:])

    def value(self, text: str) -> int:
        if text in self.in_flight:
            self.phase.waits += 1
            self.in_flight.clear()
        if text[0] == "%":
            return self.registers[text]
        return 0 if text[0] == "_" else int(text, 0)  # the name of the shared variable

    def access(self, name: list[str], place: str, data: str) -> None:
        address, size = sum(map(self.value, place[1:-1].split("+"))), _bits(name[-1]) // 8
        shared = "shared" in name
        space = self.warp.shared if shared else self.warp.memory
        address = _as("u32" if shared else "u64", address)
        registers = re.findall(r"[^{},\s]+", data)
        if address % (size * len(registers)) != 0:
            raise ValueError(f"{'.'.join(name)} at {address:#x} is not aligned")
        for i, register in enumerate(registers):
            places = range(address + i * size, address + (i + 1) * size)
            old = int.from_bytes([space[at] for at in places], "little")
            if name[0] == "st":
                new = _as(f"u{8 * size}", self.value(register))
                space.update(zip(places, new.to_bytes(size, "little"), strict=True))
                continue
            self.registers[register] = _as(name[-1], old)
            if not shared:
                self.in_flight.add(register)
                self.warp.loads.update(places)

    def compute(self, name: list[str], operands: list[str]) -> int:
        verb, kind = name[0], name[-1]
        given = [_as(kind, self.value(each)) for each in operands]
        if verb == "setp":
            return int(OPERATIONS[name[1]](*given))
        if verb == "cvt":
            return _as(name[-2], given[0])
        if verb in ("shl", "shr"):
            given[1] = _as("u32", self.value(operands[1]))
        result = OPERATIONS[verb](*given)
        if "wide" in name:
            return result
        return _as(kind, result >> _bits(kind) if "hi" in name else result)
