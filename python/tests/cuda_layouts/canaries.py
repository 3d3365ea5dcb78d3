"""Connectors with a fault that no checksum can see. The patterns must show it."""

import dataclasses
from unittest import mock

import pytest
from terrace.engines.vllm.connector import TerraceConnector
from terrace.engines.vllm.connector.worker import setup as worker_setup

from cuda_layouts import checks
from cuda_layouts.engines import WrongPages


def lost_layers(model):
    """The connector does not learn of one indexer, and of the draft model's attention."""
    register = TerraceConnector.register_kv_caches
    lost = {"model.layers.1.self_attn.indexer.k_cache", "model.layers.2.self_attn.attn"}

    def register_others(connector, caches):
        assert lost < caches.keys(), list(caches)
        register(connector, {name: each for name, each in caches.items() if name not in lost})

    with (
        mock.patch.object(TerraceConnector, "register_kv_caches", register_others),
        pytest.raises(WrongPages) as caught,
    ):
        checks.restores(model)
    assert caught.value.args[0].keys() == lost, caught.value
    return "noticed"


def swapped_heads(model):
    """Each rank numbers its shards backwards, which only an engine of another size can notice."""
    shard_sets = worker_setup.shard_sets

    def backwards(*arguments):
        for each in shard_sets(*arguments):
            layouts = zip(reversed(each.layouts), each.layouts.values(), strict=True)
            yield dataclasses.replace(each, layouts=dict(layouts))

    with (
        mock.patch.object(worker_setup, "shard_sets", backwards),
        pytest.raises(AssertionError, match=r"WrongPages(?=.*linear_attn)(?=.*self_attn)"),
    ):
        checks.two_sizes(model)
    return "noticed"
