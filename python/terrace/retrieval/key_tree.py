"""Clusters keys into a tree of three levels. Pure."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, TypeAlias

import numpy as np

Array: TypeAlias = Any  # of numpy

_ROUNDS = 10
_SAMPLES_PER_CLUSTER = 512
_ROWS_AT_ONCE = 4096


@dataclass(frozen=True)
class Level:
    """Row i stands for rows [firsts[i], firsts[i] + counts[i]) of the next level."""

    keys: Array  # float32, [rows, width]
    firsts: Array
    counts: Array


@dataclass(frozen=True)
class KeyTree:
    root: Level
    middle: Level
    order: Array  # the ids of the leaves


def build_tree(keys: Array) -> KeyTree:
    """`keys` are [rows, width], and finite. With f the cube root of their number, the root has
    about f rows. A row has about f children, and at most 4 f."""
    random, fan_out = np.random.default_rng(0), math.ceil(len(keys) ** (1 / 3))
    tops = _clusters(keys, np.arange(len(keys)), fan_out**2, random)
    below = [_clusters(keys, top, fan_out, random) for top in tops]
    middles = [cluster for clusters in below for cluster in clusters]
    return KeyTree(
        _level(keys, tops, [len(clusters) for clusters in below]),
        _level(keys, middles, [len(cluster) for cluster in middles]),
        np.concatenate(middles),
    )


def _level(keys: Array, clusters: list[Array], counts: list[int]) -> Level:
    centers = np.stack([_center(keys[ids].astype(np.float32)) for ids in clusters])
    return Level(centers, np.cumsum(counts) - counts, np.array(counts))


def _center(keys: Array) -> Array:
    """As long as its members. A plain mean is shorter the wider the cluster, and a search would
    then pass over wide clusters."""
    return _unit(keys.mean(0)) * np.linalg.norm(keys, axis=1).mean()


def _unit(vectors: Array) -> Array:
    return vectors / np.maximum(np.linalg.norm(vectors, axis=-1, keepdims=True), 1e-30)


def _clusters(keys: Array, ids: Array, size: int, random: Any) -> list[Array]:
    """Divides `ids` by spherical k-means into clusters of about `size`, and at most twice that."""
    count = math.ceil(len(ids) / size)
    sample = random.permutation(ids)[: count * _SAMPLES_PER_CLUSTER]
    points = _unit(keys[sample].astype(np.float32))
    centers = points[:count].copy()
    for _ in range(_ROUNDS):
        nearest = (points @ centers.T).argmax(1)
        for cluster in np.unique(nearest):
            centers[cluster] = _unit(points[nearest == cluster].sum(0))
    batches = np.array_split(ids, math.ceil(len(ids) / _ROWS_AT_ONCE))
    nearest = np.concatenate([(keys[batch] @ centers.T).argmax(1) for batch in batches])
    ends = np.cumsum(np.bincount(nearest))
    clusters = np.split(ids[nearest.argsort(kind="stable")], ends[:-1])
    return [part for each in clusters if len(each) for part in _halved(keys, each, 2 * size)]


def _halved(keys: Array, ids: Array, size_max: int) -> list[Array]:
    """Cuts across the line between two distant members. So equal keys give small clusters too."""
    if len(ids) <= size_max:
        return [ids]
    points = _unit(keys[ids].astype(np.float32))
    one = points[(points @ points.mean(0)).argmin()]
    other = points[(points @ one).argmin()]
    halves = np.array_split(ids[(points @ (one - other)).argsort(kind="stable")], 2)
    del points
    return [part for half in halves for part in _halved(keys, half, size_max)]
