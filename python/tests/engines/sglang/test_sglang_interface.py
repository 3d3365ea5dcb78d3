"""Why a request cannot compute its beginning while its end loads. These tests use SGLang's own
methods. If one fails with a new release, that release may allow it."""

from sglang_linker_rig import Engine, in_engine, tokens  # before sglang

# isort: split
import pytest
from matrix.processes import in_own_process

HIT = tokens(0, 4096)
CHUNK_TOKENS = 64


class ChunkedEngine(Engine):
    def __init__(self, endpoint, **theirs):
        self.computed = []  # each chunk with the name of its request
        super().__init__(endpoint, chunked_prefill_size=CHUNK_TOKENS, **theirs)
        self.store(HIT)
        self.computed.clear()

    def on_forward(self, chunks):
        self.computed += chunks.items()

    def tokens_of(self, answer):
        return sum(len(chunk) for name, chunk in self.computed if name == answer.name)


@pytest.mark.parametrize("policy", ["wait_complete", "timeout", "best_effort"])
def test_sglang_admits_no_request_beside_its_own_load(own_node, policy):
    def serve():
        engine = ChunkedEngine(own_node.endpoint)
        answer, _ = engine.add_loading(HIT)
        (load,) = engine.cache.linker.prefetches.values()
        engine.linker._queue.close()
        engine.cache.prefetch_stop_policy = policy
        load.timeout_s = 0
        engine.steps(20)
        is_held = policy == "wait_complete"
        assert (engine.tokens_of(answer) == 0) == is_held
        assert load.discard != is_held

    in_own_process(serve)


@in_engine
def test_a_running_prefill_does_not_use_a_prefix_that_arrives_in_the_tree(node):
    engine = ChunkedEngine(node.endpoint)
    loading, held = engine.add_loading(HIT)
    (load,) = engine.cache.linker.prefetches.values()
    engine.linker._queue.close()
    engine.cache.prefetch_stop_policy = "wait_complete"
    engine.linker.lookup = lambda *_: []
    computing = engine.add([*HIT, 7], 1)
    engine.until(lambda: engine.tokens_of(computing))
    node_has_answered = load.load_future._loads._transfers[-1].operation.wait(30)
    assert node_has_answered.ok
    held.stop()
    engine.until(lambda: not engine.cache.linker.prefetches)
    assert engine.tokens_of(computing) < len(HIT) / 2
    engine.until(lambda: computing.end and loading.end)
    assert loading.cached == len(HIT)
    assert engine.tokens_of(computing) > len(HIT)
