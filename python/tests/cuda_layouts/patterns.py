"""The bytes that a layer's cache must hold. Like KV, they depend on the layer, the head and all
tokens so far, but not on the block or the number of ranks.

Nothing here uses the connector, or the description of heads that the connector gets from vLLM.
"""

import itertools
import zlib

import numpy as np
import torch

_ROWS, _ROW_BYTES_MAX = 4_194_301, 1 << 17  # a prime, and more than the state of one head
_HEAD_STEP = 1_000_003
_NOISE = np.random.default_rng(1).integers(256, size=_ROWS + _ROW_BYTES_MAX, dtype=np.uint8)


def prefix_digests(tokens):
    """Element n stands for the first n tokens."""
    digests = itertools.accumulate(
        tokens, lambda d, token: zlib.crc32(b"%d " % token, d), initial=0
    )
    return np.array(list(digests))


def _pattern(name, digests, owner, heads, width):
    """[digests, heads, width] bytes. `owner` counts the ranks with other heads before this one."""
    numbers = owner * heads + np.arange(heads)
    rows = (digests[:, None] + numbers * _HEAD_STEP + zlib.crc32(name.encode())) % _ROWS
    return np.lib.stride_tricks.sliding_window_view(_NOISE, width)[rows]


class TokenPages:
    """A layer with a slot for each token, or for every few: K and V, a latent, or an indexer."""

    def __init__(self, name, cache, blocks, block_tokens, *, owner, positions):
        """`cache`: [the kernel's blocks, heads, slots, content]. `positions`: of the tokens that
        this rank holds of any request."""
        self._name, self._owner = name, owner
        self._cache = cache.view(torch.uint8).unflatten(0, (blocks, -1)).transpose(2, 3).numpy()
        slot_tokens = block_tokens // (self._cache.shape[1] * self._cache.shape[2])
        self._ends = positions[slot_tokens - 1 :: slot_tokens] + 1

    def _slots(self, table, digests, begin, end):
        """The places and bytes of the slots that these tokens complete. Block 0 stands for those
        that have left a window."""
        _, parts, size, heads, width = self._cache.shape
        (slots,) = np.where((begin < self._ends) & (self._ends <= end))
        blocks = np.array(table)[slots // (parts * size)]
        slots, blocks = slots[blocks != 0], blocks[blocks != 0]
        right = _pattern(self._name, digests[self._ends[slots]], self._owner, heads, width)
        return (blocks, slots // size % parts, slots % size), right

    def write(self, table, digests, begin, end):
        places, right = self._slots(table, digests, begin, end)
        self._cache[places] = right

    def compare(self, table, digests, end):
        """The blocks that a request needs to continue after `end` tokens, and the wrong ones."""
        places, right = self._slots(table, digests, 0, end)
        differs = (self._cache[places] != right).any((1, 2))
        return set(places[0]), set(places[0][differs])


class Nvfp4Pages:
    """Whatever its shape says, a page has K of all heads, their scales, V, and its scales."""

    def __init__(self, name, cache, *sizes, **rank):
        _, twice_heads, slots, _ = cache.shape
        pages = cache.view(len(cache), -1)
        scales = pages.shape[1] // 18  # one byte for eight of values
        self._parts = [
            TokenPages(
                f"{name} {i}", part.unflatten(1, (twice_heads // 2, slots, -1)), *sizes, **rank
            )
            for i, part in enumerate(pages.split([8 * scales, scales] * 2, 1))
        ]

    def write(self, *arguments):
        for part in self._parts:
            part.write(*arguments)

    def compare(self, *arguments):
        needed, wrong = zip(*(part.compare(*arguments) for part in self._parts), strict=True)
        return needed[0], set().union(*wrong)


class StatePages:
    """A layer whose block holds the state after one token: Gated DeltaNet, or Kimi's variant."""

    def __init__(self, name, states, block_tokens, rank):
        self._name, self._block_tokens, self._rank = name, block_tokens, rank
        self._inputs, self._recurrent = states

    def _parts(self, block, digest):
        """Each part as [heads, bytes], with its pattern. The convolution keeps Q, K and V of the
        last tokens, and the ranks divide each of those by heads."""
        _, heads, size, _ = self._recurrent.shape
        keys = (self._inputs.shape[2] - heads * size) // 2
        parts = [self._recurrent[block].view(heads, -1)]
        for token in self._inputs[block]:
            parts += [each.view(-1, size) for each in token.split([keys, keys, heads * size])]
        for number, part in enumerate(each.view(torch.uint8).numpy() for each in parts):
            yield part, _pattern(f"{self._name} {number}", digest[None], self._rank, *part.shape)[0]

    def write_block(self, block, digest):
        for part, right in self._parts(block, digest):
            part[:] = right

    def write(self, table, digests, _begin, end):
        self.write_block(table[(end - 1) // self._block_tokens], digests[end])

    def compare(self, table, digests, end):
        block = table[(end - 1) // self._block_tokens]
        differs = any((part != right).any() for part, right in self._parts(block, digests[end]))
        return {block}, {block} if differs else set()
