"""Each input of a request's KV changes its keys, or ends them. vLLM's requests, without a model."""

import dataclasses
import inspect
import types
from unittest import mock

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import torch
from terrace.engines.core.features import Features
from terrace.engines.vllm.hashes import ContentHashes, EngineMedia
from terrace.engines.vllm.internals import media, needs
from terrace.engines.vllm.internals.scheduler import Request
from vllm import SamplingParams
from vllm.lora.request import LoRARequest
from vllm.multimodal import inputs
from vllm.utils.hashing import sha256
from vllm.v1 import request as vllm_request
from vllm.v1.core import kv_cache_utils

BLOCK, TOKENS = 16, 130
# Older releases hash no token behind a block.
AHEAD = [0, 1][: len(inspect.signature(kv_cache_utils.get_request_block_hasher).parameters) - 1]
VALUES = torch.arange(64, dtype=torch.bfloat16)


def item(data=None, name="name", modality="image", begin=32, mask=None):
    fields = {
        key: inputs.MultiModalFieldElem(value, inputs.MultiModalBatchedField())
        for key, value in (data or {"values": VALUES}).items()
    }
    place = inputs.PlaceholderRange(begin, 20, mask)
    return inputs.MultiModalFeatureSpec(inputs.MultiModalKwargsItem(fields), modality, name, place)


class Engine:
    def __init__(self, algorithm="blake3", ahead=0):
        kv_cache_utils.init_none_hash(sha256)
        of = types.SimpleNamespace
        model = of(multimodal_config=of(mm_processor_cache_gb=1, mm_hasher_algorithm=algorithm))
        config = of(model_config=model, num_hash_lookahead_tokens=ahead)
        self.counted = mock.Mock()
        self.media = EngineMedia(config, BLOCK, Features(), self.counted)
        more = [ahead] if ahead else []
        self._hasher = kv_cache_utils.get_request_block_hasher(BLOCK, sha256, *more)

    def add(self, *items, tokens=(7,) * TOKENS, params=None, **more):
        sampling = SamplingParams(extra_args={"kv_transfer_params": params})
        self.last = vllm_request.Request(
            "id", list(tokens), sampling, None, mm_features=list(items),
            block_hasher=self._hasher, **more,
        )  # fmt: skip
        return ContentHashes(Request(self.last), self.media)


@pytest.mark.parametrize("algorithm", ["blake3", "sha256"])
def test_all_that_the_model_gets_of_an_item_changes_the_keys_from_there_on(algorithm):
    changed = VALUES.clone()
    changed[-1] = 0
    values = [
        VALUES, changed, VALUES.view(8, 8), VALUES.view(8, 8).T, VALUES.view(torch.float16),
        [VALUES], [VALUES[:8], VALUES[8:]], [[VALUES], 1], [[VALUES, 1]],
    ]  # fmt: skip
    items = [item({"values": each}) for each in values]
    items += [item({"values": VALUES, "seconds": torch.tensor(each)}) for each in (0.5, 1.0)]
    items += [item(modality="audio"), item(modality="video"), item(mask=torch.arange(20) > 0)]
    text = Engine().add().all()
    keys = [Engine(algorithm).add(each).all() for each in items]
    assert all(each[:2] == text[:2] for each in keys)
    assert len({key for each in keys for key in each[2:]}) == 6 * len(items)
    assert Engine(algorithm).add(item({"values": VALUES.clone()})).all() == keys[0]


def test_the_padding_for_a_larger_image_of_the_request_changes_no_key():
    from PIL import Image
    from transformers import LlavaNextImageProcessor

    process = LlavaNextImageProcessor(
        size={"shortest_edge": 32}, crop_size=32, image_grid_pinpoints=[[32, 64], [64, 64]]
    )

    def first_of(*images):
        fields = process([Image.new("RGB", *each) for each in images], return_tensors="pt")
        return {name: values[0] for name, values in fields.items()}

    small, large = ((64, 32), "red"), ((64, 64), "blue")
    alone, padded, other = first_of(small), first_of(small, large), first_of(((64, 32), "blue"))
    assert len(alone["pixel_values"]) < len(padded["pixel_values"])
    engine = Engine()
    keys = [engine.add(item(each)) for each in (alone, padded)]
    assert keys[0].all() == keys[1].all() != Engine().add(item(other)).all()
    assert keys[1].may_save()
    # Without a size, zeros at the end are content.
    sizeless = [Engine().add(item({"pixel_values": of["pixel_values"]})) for of in (alone, padded)]
    assert sizeless[0].all() != sizeless[1].all()


def test_the_keys_keep_the_other_inputs_of_vllms_hashes():
    engine, keys = Engine(), set()
    others = [{}, {"cache_salt": "a"}, {"lora_request": LoRARequest("a", 1, "path")}]
    others += [{"prompt_embeds": torch.full((TOKENS, 4), each)} for each in (1.0, 2.0)]
    for more in others:
        assert engine.add(**more).all() is engine.last.block_hashes
        keys.update(engine.add(item(), **more).all()[2:])
        assert keys.isdisjoint(engine.last.block_hashes)
    assert len(keys) == 6 * len(others)


def test_the_next_turn_finds_the_answer_and_does_not_hash_a_cached_item_again():
    engine, one = Engine(), item()
    first = engine.add(one)
    engine.last.append_output_token_ids([9] * BLOCK)
    with mock.patch.object(media.Item, "digest", side_effect=AssertionError):
        assert engine.add(one, tokens=[7] * TOKENS + [9] * BLOCK).all() == first.all()


@pytest.mark.parametrize("ahead", AHEAD)
@pytest.mark.parametrize(
    "absent",
    [
        dataclasses.replace(item(begin=64), data=None),
        item({"address": 0, "monotonic_id": 1}, begin=64),
        item({"image_grid_thw": torch.tensor([1, 8, 10])}, begin=64),
        item({"values": None}, begin=64),
        item({"values": VALUES, "unknown": object()}, begin=64),
    ],
)
def test_the_keys_end_before_an_item_without_content(absent, ahead):
    engine = Engine(ahead=ahead)
    keys = engine.add(item(), absent, item(begin=96)).all()
    assert keys == engine.add(item()).all()[: 4 - ahead]
    assert engine.counted.call_count == 1


def test_prefill_gives_an_item_without_content_keys_that_no_other_request_has():
    engine, absent = Engine(), dataclasses.replace(item(begin=64), data=None)
    before = engine.add(absent).all()
    first, second = (
        ContentHashes(Request(engine.last), engine.media, hands_over=True) for _ in range(2)
    )
    assert first.may_save()
    assert first.for_routers() == before == first.all()[:4]
    assert len({*first.all()[4:], *second.all()[4:]}) == 2 * (TOKENS // BLOCK - 4)
    decode = ContentHashes(Request(engine.last), Engine().media, first.digests)
    assert (decode.all(), decode.may_save()) == (first.all(), False)


def test_a_name_for_two_contents_also_stops_the_saves_of_the_earlier_request():
    engine = Engine()
    first, other = engine.add(item()), engine.add(item(name="other"))
    assert engine.add(item()).may_save()
    second = engine.add(item({"values": VALUES + 1}))
    assert [each.may_save() for each in (first, second, other)] == [False, False, True]


def test_the_keys_of_a_stream_end_before_its_first_item():
    engine = Engine()
    keys = engine.add(resumable=True)
    engine.last.mm_features.append(item(begin=TOKENS))
    engine.last.append_output_token_ids([7] * 40)
    assert len(keys.all()) == TOKENS // BLOCK


def test_inputs_that_vllms_hashes_omit():
    engine = Engine()
    assert len(engine.add(params={"mrope_position_delta": 0}).all()) == TOKENS // BLOCK
    assert not engine.add(params={"mrope_position_delta": -5}).all()
    assert not Request(engine.last).is_text
    mixed = {"prompt_embeds": torch.ones(40, 4), "prompt_is_token_ids": [False] + [True] * 39}
    assert len(engine.add(tokens=[0] + [7] * 19 + [0] * 20, **mixed).all()) == 1
    del engine.last.prompt_is_token_ids  # as after a rename
    assert not ContentHashes(Request(engine.last), engine.media).all()


def test_a_release_without_the_needed_names_caches_only_text():
    engine = Engine()
    engine.media.features.turn_off("a name is missing", needs.MEDIA)
    assert (len(engine.add(item()).all()), len(engine.add().all())) == (0, TOKENS // BLOCK)
