"""The images, audio and video of a request, as vLLM's scheduler has them. Its thread only."""

from __future__ import annotations

import copy
import dataclasses
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch

from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals.scheduler import Request

_LAYOUT_VALUES_MAX = 16  # of an item that has only its grid or its size
_PATCHES_DIMENSIONS = 4  # patch, channel, row, column


def takes_only_tokens(config: Any) -> bool:
    names = "is_multimodal_model", "enable_prompt_embeds"
    return not any(getattr(config.model_config, name, True) for name in names)


def names_by_counter(config: Any) -> bool:
    """Without both of its caches vLLM does not hash an item."""
    media = config.model_config.multimodal_config
    has_cache = media is None or media.mm_processor_cache_gb
    return not (has_cache or config.cache_config.enable_prefix_caching)


class Item:
    def __init__(self, feature: Any) -> None:
        self._feature = feature
        self.name: str = feature.identifier  # in vLLM's own caches
        self.begin: int = feature.mm_position.offset  # its first token
        self.data: Any = feature.data  # the same object while vLLM's processor cache has it

    def digest(self, config: Any) -> bytes:
        """Of all that the model gets of it. Refusal: the scheduler does not have that."""
        feature, data = self._feature, self.data or {}
        if "address" in data:
            raise Refusal("an item is in vLLM's shared memory; set --mm-processor-cache-type lru")
        fields, place = {name: each.data for name, each in data.items()}, feature.mm_position
        values = sum(each.numel() for each in _leaves(fields) if isinstance(each, torch.Tensor))
        # Older releases do not mark an item that has only its layout.
        is_layout = values < max(place.length, _LAYOUT_VALUES_MAX + 1)
        if is_layout or getattr(feature, "is_metadata_only", False):
            raise Refusal("an item has a name but no content; send the content with the request")
        if feature.modality == "image" and "image_sizes" in fields and "pixel_values" in fields:
            fields["pixel_values"] = _without_padding(fields["pixel_values"])
        hasher = _hasher(config)
        for leaf in _leaves([feature.modality, place.length, place.is_embed, fields]):
            if isinstance(leaf, torch.Tensor):
                hasher.update(f"{leaf.dtype}{list(leaf.shape)}".encode())
                flat = leaf.detach().cpu().contiguous().as_strided((leaf.numel(),), (1,))
                hasher.update(flat.view(torch.uint8).numpy())
            else:
                hasher.update(f"{leaf!r},".encode())
        return bytes(hasher.digest())


def items_of(request: Request) -> Iterator[Item]:
    """In the order of their first tokens."""
    return map(Item, request.theirs.mm_features)


def _without_padding(patches: Any) -> Any:
    """Processors such as LLaVA-NeXT's add patches of zeros, up to the largest image of the request.
    The image's size says how many patches the model reads, so the digest loses nothing."""
    if not isinstance(patches, torch.Tensor) or patches.dim() != _PATCHES_DIMENSIONS:
        return patches
    count = len(patches)
    while count and not patches[count - 1].any():
        count -= 1
    return patches[:count]


def _hasher(config: Any) -> Any:
    """BLAKE3 is faster, but vLLM lets hosts under FIPS do without it."""
    if getattr(config.model_config.multimodal_config, "mm_hasher_algorithm", "") != "blake3":
        return hashlib.sha256()
    from blake3 import blake3

    return blake3()


def _leaves(value: object) -> Iterator[Any]:
    """Tensors and plain values, each list behind its length. Raises Refusal."""
    if isinstance(value, Mapping):
        yield from _leaves(sorted(value.items()))
    elif isinstance(value, (list, tuple)):
        yield [len(value)]
        for each in value:
            yield from _leaves(each)
    elif value is None or isinstance(value, (torch.Tensor, int, float, str, bytes)):
        yield value
    elif hasattr(value, "__array__"):
        yield torch.as_tensor(value)
    else:
        raise Refusal(f"an item holds a {type(value).__name__}, which Terrace cannot hash")


class Renamed:
    """A request's block hashes if its items had other names. vLLM's own function computes
    them, so they also cover whatever else its release hashes."""

    def __init__(self, request: Request, names: Sequence[bytes]) -> None:
        """vLLM's names are texts, so no client can choose one that gives the same hashes."""
        self._twin = copy.copy(request.theirs)  # shares the list of tokens, which grows
        self._twin.block_hashes = []
        self._twin.mm_features = [
            dataclasses.replace(feature, identifier=name)
            for feature, name in zip(request.theirs.mm_features, names, strict=True)
        ]

    def hashes(self) -> list[bytes]:
        self._twin.update_block_hashes()
        hashes: list[bytes] = self._twin.block_hashes
        return hashes
