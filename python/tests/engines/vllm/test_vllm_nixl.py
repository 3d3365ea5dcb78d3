"""The manual's example of NIXL beside Terrace: two engines, the real NIXL over loopback, and a real
node. Each answer must be that of vLLM alone. Blocks that nothing has filled hold noise.

The engines are forked, so this process must not have run one."""

import contextlib
import random
import signal
import time
import types

import pytest
from vllm_engine import BLOCK_TOKENS  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from matrix.processes import in_own_process
from nixl_engines import RemoteEngine, of_the_manual
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.scheduler.handover import Handover
from terrace.local_node import LocalNode
from vllm_models import WRITERS

ANSWER_TOKENS, ATTEMPTS = 3, 10
BLOCKS = 12
STORED = BLOCKS * BLOCK_TOKENS
PROMPT = STORED - 2  # its answer fills the last block
LAYER_BYTES = BLOCK_TOKENS * 2 * 2 * 32 * 4  # of a block: K and V, heads, head size, float32
# For each model: its layers with full attention, and the bytes of its windows or states.
MODELS = {"dense": (4, 0), "window": (2, 2 * 2 * LAYER_BYTES), "state": (2, 2 * 2 * 128 * 4)}
NO_SAVES = {"max_offload_tokens": 0}


class Deployment:
    def __init__(self, stack, kind, folder):
        self.kind, self._stack, self.draw = kind, stack, random.Random()
        self.model = in_own_process(WRITERS[kind], folder, 2)
        self.node = LocalNode("--dram-bytes", "256MiB")
        stack.callback(self.node.kill)
        self.oracle = self.start(None)
        self.prefill, self.decode = map(self.start, of_the_manual())

    def start(self, transfer):
        engine = RemoteEngine(self.model, transfer, self.node.endpoint)
        return self._stack.enter_context(contextlib.closing(engine))

    def tokens(self, count=PROMPT):
        return self.draw.choices(range(3, 250), k=count)

    def forget(self):
        self.decode.forget()
        self.prefill.forget()

    def prefilled(self, prompt, **more):
        """The fields for the decode engine, and the counts of the prefill engine."""
        _, fields = self.prefill.serve(prompt, 1, self.prefill.fields_for_prefill() | more)
        return fields, self.prefill.counts()

    def check(self, prompt, said):
        """Returns the prompt of the next turn."""
        right, _ = self.oracle.serve(prompt, len(said.tokens))
        assert not said.differs(right, 2e-3)
        return prompt + said.tokens + self.tokens(40)

    def decoded(self, prompt, fields, tokens=ANSWER_TOKENS):
        """The prompt of the next turn, and the counts of the decode engine."""
        said, _ = self.decode.serve(prompt, tokens, fields)
        return self.check(prompt, said), self.decode.counts()

    def turn(self, prompt, tokens=ANSWER_TOKENS, **more):
        """With empty caches in vLLM. Returns the next prompt, and the counts of both engines."""
        self.forget()
        fields, prefill = self.prefilled(prompt, **more)
        longer, decode = self.decoded(prompt, fields, tokens)
        assert decode["nixl_bytes_transferred"] > 0
        assert (decode["computed"], decode["bytes_loaded"], decode["waits"]) == (tokens, 0, 0)
        return longer, prefill, decode

    def check_stored(self, prompt):
        """The decode engine answers from the node's KV alone. For Terrace's own handover, it loads
        whatever the rates."""
        fields = {"terrace_prefill": {"tokens": STORED}} | NO_SAVES
        for _ in attempts():
            self.decode.forget()
            if self.decoded(prompt, fields, 1)[1]["computed"] == len(prompt) - STORED:
                return


def attempts():
    """With default options, a busy machine can make the connector compute what it could load."""
    for attempt in range(ATTEMPTS):
        time.sleep(attempt / 2)  # it also avoids a node for a while after a fault
        yield
    pytest.fail(f"none of {ATTEMPTS} attempts had the expected hit")


def resumed(prompt, counts):
    """Whether the engine has continued behind the stored turn, after a load or a jump."""
    rest = counts["computed"] - counts["tokens_computed_beside_loads"]
    return not counts["loads_late"] and rest <= len(prompt) - STORED


@pytest.fixture(scope="module", params=MODELS)
def deployment(request, tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield Deployment(stack, request.param, tmp_path_factory.mktemp("model"))


@pytest.fixture
def both(deployment, request):
    deployment.draw.seed(request.node.name)
    return deployment


def test_nixl_brings_the_prompt_and_terrace_the_earlier_turn(both):
    layers, checkpoint = MODELS[both.kind]
    block = layers * LAYER_BYTES
    slides = 2 * LAYER_BYTES * (both.kind == "window")  # a window begins inside a further block
    for _ in attempts():
        longer, prefill, decode = both.turn(both.tokens())
        _, again, _ = both.turn(longer, 1)
        if resumed(longer, again) and not decode["lookups_failed"]:
            break
    assert prefill["bytes_saved"] == (BLOCKS - 1) * block + checkpoint  # no partial block
    assert decode["nixl_bytes_transferred"] == BLOCKS * block + checkpoint + slides
    assert decode["bytes_saved"] == block + (slides or checkpoint)
    unneeded = again["tokens_computed_beside_loads"] // BLOCK_TOKENS * block  # in a jump
    assert 0 <= BLOCKS * block + checkpoint - again["bytes_loaded"] <= unneeded


@pytest.mark.parametrize("length", [STORED, STORED + 1])
def test_a_prompt_that_ends_with_a_block(both, length):
    """With state layers, NIXL takes the last token from the prefill engine's prompt."""
    for _ in attempts():
        longer, _, _ = both.turn(both.tokens(length), 1)
        if resumed(longer, both.turn(longer, 1)[1]):
            break


def test_no_engine_reuses_an_answer_whose_window_vllm_has_cut(both):
    """At this length vLLM's decode engine lacks a token of the window, also with NIXL alone."""
    both.forget()
    prompt = both.tokens(STORED - 1)
    said, _ = both.decode.serve(prompt, ANSWER_TOKENS, both.prefilled(prompt)[0])
    is_wrong = bool(said.differs(both.oracle.serve(prompt, ANSWER_TOKENS)[0], 2e-3))
    assert is_wrong == (both.kind == "window")
    both.decode.counts()
    # It would find the answer in vLLM's own cache or on the node.
    longer = prompt + said.tokens
    _, decode = both.decoded(longer, None, 1)
    assert (decode["computed"] > BLOCK_TOKENS) == is_wrong


def test_decode_stores_what_prefill_has_not(both):
    longer, _, decode = both.turn(both.tokens(), **NO_SAVES)
    assert decode["blocks_saved"] >= BLOCKS
    both.check_stored(longer)


def test_nixl_leaves_out_the_blocks_that_decode_has(both):
    shared = both.tokens(8 * BLOCK_TOKENS)
    _, _, first = both.turn(shared + both.tokens(100), 1)
    prompt = shared + both.tokens(100)
    _, second = both.decoded(prompt, both.prefilled(prompt)[0], 1)
    spared = first["nixl_bytes_transferred"] - second["nixl_bytes_transferred"]
    # vLLM keeps no window where the prompts branch.
    assert spared == {"dense": 4, "window": 0, "state": 2}[both.kind] * 8 * LAYER_BYTES


def test_decode_jumps_over_the_stored_prompt_if_the_lease_has_expired(both):
    for _ in attempts():
        both.forget()
        fields, _ = both.prefilled(prompt := both.tokens(900))
        _, decode = both.decoded(prompt, fields | {"remote_blocks_expiry_time": -1e3}, 2)
        assert decode["nixl_num_declined_expired_reads"] == 1
        assert not decode["nixl_bytes_transferred"]
        both.decoded(prompt, fields, 1)  # ends the real lease
        if decode["loads_with_jump"] and decode["computed"] < len(prompt):
            break


def test_decode_keeps_the_kv_of_other_weights_apart(both):
    both.forget()
    both.prefill.negate_weights()
    fields, _ = both.prefilled(prompt := both.tokens(STORED + 1), **NO_SAVES)
    said, _ = both.decode.serve(prompt, 1, fields)
    decode = both.decode.counts()
    both.prefill.forget()
    both.prefill.negate_weights()
    assert said.differs(both.oracle.serve(prompt, 1)[0], 2e-3)
    assert (decode["handovers_of_other_identity"], decode["bytes_saved"]) == (1, 0)
    # Neither vLLM's own cache nor the node may serve the same prompt from the right weights.
    _, again = both.decoded(prompt, both.prefilled(prompt)[0], 1)
    assert again["nixl_bytes_transferred"] == decode["nixl_bytes_transferred"]
    assert not again["handovers_of_other_identity"]


@pytest.mark.parametrize("forms", [("hot", "exact"), ("hot", "hot"), ("exact", "hot")])
def test_only_an_approximate_engine_stores_approximate_kv(forms):
    prefill, decode = (Handover(Options.read({"kv_form": form}), 0) for form in forms)
    prefill.beside_others = decode.beside_others = True
    request = types.SimpleNamespace(kv_transfer_params={"do_remote_decode": True})
    of_nixl = {"do_remote_prefill": True, "remote_engine_id": "prefill"}
    request.kv_transfer_params = prefill.response(request, 0, "same", ()) | of_nixl
    assert decode.foreign(request).is_lossy == (forms == ("hot", "exact"))


@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL], ids=["freeze", "kill"])
def test_the_node_fails_while_prefill_loads(both, fault):
    for _ in attempts():
        longer, _, _ = both.turn(both.tokens(STORED + 1), 1)
        both.prefill.signal_at_next_load(both.node.process.pid, fault)
        _, prefill, decode = both.turn(longer, 1)
        if prefill["faults"]:
            break
    both.node.restart()
    assert prefill["computed"] >= len(longer) - 1
    assert not decode["blocks_saved"]
    for _ in attempts():
        _, prefill, decode = both.turn(both.tokens(2 * BLOCK_TOKENS - 2))
        if prefill["blocks_saved"] and decode["blocks_saved"]:
            break


def test_prefill_dies_while_nixl_reads(both):
    """The last test of each model, because the engine stays dead."""
    both.turn(both.tokens(40), 1)  # the engines are connected
    both.forget()
    cancelled, prompt = both.tokens(), both.tokens()
    fields = [both.prefilled(each, **NO_SAVES)[0] for each in (cancelled, prompt)]
    both.prefill.freeze()
    both.decode.add(cancelled, ANSWER_TOKENS, fields[0])
    both.decode.until_nixl_reads()
    both.decode.cancel()
    both.decode.add(prompt, ANSWER_TOKENS, fields[1])
    both.decode.until_nixl_reads()
    both.prefill.close()
    longer, decode = both.check(prompt, both.decode.finish()[0]), both.decode.counts()
    assert decode["nixl_num_failed_transfers"] == 2
    assert decode["computed"] == PROMPT + ANSWER_TOKENS - 1
    both.check_stored(longer)
    assert both.decoded(cancelled, None, 1)[1]["computed"] == PROMPT
