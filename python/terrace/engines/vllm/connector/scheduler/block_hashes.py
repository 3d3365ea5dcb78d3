"""The hashes under which the nodes know the blocks of a request."""

from __future__ import annotations

from collections.abc import Sequence

from terrace.engines.vllm.hashes import ContentHashes


def approximate_hashes(hashes: Sequence[bytes], exact: int = 0) -> list[bytes]:
    """The hashes under which an engine in `hot` stores blocks, behind the first `exact` ones."""
    return [bytes(hash_) + (b"" if i < exact else b"~hot") for i, hash_ in enumerate(hashes)]


class BlockHashes:
    """A hash covers all tokens before it, so a block or a run has the hash at its end."""

    def __init__(self, content: ContentHashes, unit: int, *, hot: bool) -> None:
        """`unit`: the tokens between two hashes. `hot`: the engine's form."""
        self.content, self.unit, self.hot = content, unit, hot
        self.exact = 0  # in `hot`: the request loads so many first hashes from exact writers

    def tokens(self) -> int:
        """That have a hash so far."""
        return len(self.content.all()) * self.unit

    def at(self, tokens: int, *, saves: bool = False) -> bytes:
        """Covers the first `tokens` tokens. An engine in `hot` saves nothing as exact."""
        return self.between(tokens - self.unit, tokens, self.unit, saves=saves)[0]

    def between(self, begin: int, end: int, size: int, *, saves: bool = False) -> list[bytes]:
        """Of the objects of `size` tokens that fill the tokens [begin, end)."""
        unit = self.unit
        hashes = self.content.all()[(begin + size) // unit - 1 : end // unit : size // unit]
        if len(hashes) != (end - begin) // size:
            raise IndexError(f"{self.tokens()} tokens have hashes, and {end} need one")
        if not self.hot:
            return hashes
        return approximate_hashes(hashes, 0 if saves else (self.exact * unit - begin) // size)
