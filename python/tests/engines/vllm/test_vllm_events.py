"""What routers learn of blocks. The oracles are vLLM's own events and its own hashes."""

import pytest
import terrace
from locate_service import locate, model, put_chunks
from support.waiting import until
from vllm_checks import engine_on, scheduler_of, store, worker_side
from vllm_engine import BLOCK_TOKENS, FULL, prompt, write_model  # sets the environment
from vllm_models import write_eagle

pytest.importorskip("vllm", reason="run it with tools/check-engines")


class Subscriber:
    """By medium and hash, what the events say of each block."""

    def __init__(self, engine):
        self._engine, self.media = engine, {"GPU": {}, "CPU": {}}
        scheduler_of(engine).kv_event_publisher.publish = self._hear

    def _hear(self, batch):
        for event in batch.events:
            kind = type(event).__name__
            if kind == "AllBlocksCleared":
                self.media = {"GPU": {}, "CPU": {}}
            elif kind == "BlockRemoved":
                for hash_ in event.block_hashes:
                    self.media[event.medium].pop((hash_, event.group_idx), None)
            elif event.kv_cache_spec_kind == "full_attention":
                parents = [event.parent_block_hash, *event.block_hashes]
                for i, hash_ in enumerate(event.block_hashes):
                    tokens = event.token_ids[i * event.block_size : (i + 1) * event.block_size]
                    ahead = (getattr(event, "lookahead_token_ids", None) or {i: None})[i]
                    facts = parents[i], tokens, event.extra_keys[i], (event.lora_name, ahead)
                    self.media[event.medium][hash_, event.group_idx] = facts

    def until_host_has(self, blocks):
        def has():
            self._engine.llm.llm_engine.step()
            return len(self.media["CPU"]) == blocks

        until(has, f"{blocks} blocks of the host are announced", 20)


def test_the_events_are_those_of_vllm_until_the_weights_change(tmp_path, own_node):
    from vllm.config import KVEventsConfig

    events = KVEventsConfig(enable_kv_cache_events=True, publisher="zmq", endpoint="inproc://test")
    blocks, weights = FULL // BLOCK_TOKENS, write_model(tmp_path, window=64)
    options = {"announced_blocks": 2 * blocks}
    with engine_on(own_node, weights, options, kv_events_config=events) as engine:
        heard = Subscriber(engine)
        store(engine, [prompt(1), prompt(1) | {"cache_salt": "theirs"}], tokens=2)
        heard.until_host_has(2 * blocks)
        of_vllm = heard.media["GPU"]
        assert heard.media["CPU"] == of_vllm
        assert ("theirs",) in [extra_keys for _, _, extra_keys, _ in of_vllm.values()]

        store(engine, [prompt(2)], tokens=2)  # empties vLLM's cache first
        until(
            lambda: (
                heard.until_host_has(2 * blocks)
                or heard.media["GPU"].items() <= heard.media["CPU"].items()
            ),
            "the oldest prompt has made room",
        )

        worker_side()._weights._models[0].model.norm.weight.data.add_(1)
        engine.answer([prompt(3, 5)], 1)
        heard.until_host_has(0)


@pytest.mark.parametrize("eagle", [False, True])
def test_events_and_locate_follow_the_hashes_of_the_engine(tmp_path, own_node, eagle):
    """With EAGLE a hash also covers the next token."""
    from vllm.config import KVEventsConfig

    arguments = {"kv_events_config": KVEventsConfig(enable_kv_cache_events=True, publisher="null")}
    if eagle:
        arguments["speculative_config"] = write_eagle(tmp_path / "draft")
    one = prompt(1)
    with engine_on(own_node, write_model(tmp_path / "Tiny-1B"), **arguments) as engine:
        heard = Subscriber(engine)
        store(engine, [one], tokens=2)
        heard.until_host_has(FULL // BLOCK_TOKENS)
        assert heard.media["CPU"] == heard.media["GPU"]
        assert all(bool(ahead) == eagle for *_, (_, ahead) in heard.media["CPU"].values())
        assert engine.answer([one], tokens=1).cached == [FULL]
    with locate(own_node.endpoint, "--deadline-ms", "10s") as ask:
        for query in ({}, {"model": "maker/Tiny-1B"}):
            assert ask(token_ids=one["prompt_token_ids"], **query)["nodes"][0]["tokens"] == FULL
        tokens = ask(token_ids=one["prompt_token_ids"][:FULL])["nodes"][0]["tokens"]
        assert tokens == FULL - eagle * BLOCK_TOKENS


@pytest.mark.parametrize("ahead", [0, 1, 2, 3])
@pytest.mark.parametrize("algorithm", ["sha256", "sha256_cbor"])
def test_locate_hashes_blocks_as_vllm_does(own_node, algorithm, ahead):
    from vllm.utils.hashing import get_hash_fn_by_name
    from vllm.v1.core.kv_cache_utils import hash_block_tokens

    hash_, sizes = get_hash_fn_by_name(algorithm), (1, 3, 4, 24, 256, 8192)
    tokens = [0, 23, 24, 255, 256, 65535, 65536, 2**31 - 1] * 2049
    with terrace.Client(own_node.endpoint) as client:
        for size in sizes:
            hashes = [hash_("säed")]
            for at in (0, size):
                extra = (None, *tokens[at + size : at + size + ahead]) if ahead else None
                hashes.append(hash_block_tokens(hash_, hashes[-1], tokens[at : at + size], extra))
            layout = f"vllm, {size} tokens, stage 0"
            fields = {"engine_layout": layout, "block_hash": f"lookahead {ahead}" if ahead else ""}
            namespace = client.namespace(str(size), model(size, **fields))
            put_chunks(namespace, namespace.raw_keys([each + b"\0\0" for each in hashes[1:]]))
    options = ("--vllm-hash", algorithm, "--vllm-seed", "säed", "--deadline-ms", "10s")
    with locate(own_node.endpoint, *options) as ask:
        for size in sizes:
            assert ask(namespace=str(size), token_ids=tokens)["nodes"][0]["tokens"] == 2 * size
