"""The three engines of a setup, each in a process of its own: the oracle, the engine that meets the
faults, and a fresh one that reads what that has stored."""

import contextlib
import dataclasses
import functools
import itertools
import time
from unittest import mock

import repair_reference
import stand_in
import torch
from support.waiting import until
from terrace.engines.vllm.connector.scheduler import ways
from terrace.engines.vllm.internals.identity import release
from terrace.local_node import LocalNode
from transformers import AutoModelForCausalLM
from vllm.platforms import current_platform
from vllm_checks import without_jumps
from vllm_reuse import joined, random_tokens

from matrix import plan, witness
from matrix.admission import Admissions
from matrix.engine import MatrixEngine, draft_from, dtype_and_slack
from matrix.faults import Saboteur
from matrix.plan import PREFIX_TOKENS, SIDE_MODES
from matrix.processes import in_own_process

# A client holds half of the views' quota, so loads of views wait for it as others do for the ring.
NODE = ("--dram-bytes", "64MiB", "--slab-bytes", "64MiB", "--view-bytes-max", "1MiB")
DEADLINE_SECONDS = 2.0
RECOVERY_SECONDS = 45
STORED_TOKENS = PREFIX_TOKENS // 32 * 32
# It stays at its place, so its stored KV is exact.
DOCUMENTS = [[10, STORED_TOKENS]]
DOCUMENT_TOKENS = STORED_TOKENS - 10
# A stored prefix would come before the documents.
LOADS_DOCUMENTS = {"documents": DOCUMENTS, "repair": "none", "max_offload_tokens": 0}
FRONT_STEP_TOKENS = 32  # the least that the front of a jump computes in a step
PREFILL_SECONDS = 20  # as the engine of a split believes
FULL_USAGE = 0.7  # of the KV cache: no further prompt of a burst fits
NEXT_TURN, NEXT_TOKENS = [5, 6], 4
ADMISSION = "admission"  # among the oracle's answers


def ask_oracle(folder, oracle, seed, setups):
    """The answers of an engine without a connector to the prompts of these setups, by prompt."""
    engine = MatrixEngine(folder, oracle.model, oracle.scheduling, oracle.form)
    cases = {case for setup in setups if setup.scheduling != "burst" for case in setup.cases}
    answers = {}
    for prompt in plan.burst(seed) if any(s.scheduling == "burst" for s in setups) else ():
        engine.forget()
        (answers[tuple(prompt)],) = engine.ask([prompt], plan.BURST_ANSWER_TOKENS)
    if answers:
        answers[ADMISSION] = admission_of(engine, seed)
    for case in cases:
        for prompt in case.prompts(seed)[1]:
            engine.forget()
            (answers[tuple(prompt)],) = engine.ask([prompt])
            engine.forget()
            longer = next_turn(prompt, answers)
            (answers[tuple(longer)],) = engine.ask([longer], NEXT_TOKENS)
    return answers


def admission_of(engine, seed):
    """The order of the first tokens if stored and new prompts alternate, and the blocks in use if
    twelve prompts have one stored prefix."""
    stored, new = plan.burst(seed), plan.burst(f"{seed} new")
    engine.forget()
    engine.ask([prompt for pair in zip(stored, new, strict=True) for prompt in pair], 2)
    order = engine.first_tokens
    engine.forget()
    engine.usage_max = 0
    engine.ask([[*stored[0], number] for number in range(12)], plan.BURST_ANSWER_TOKENS)
    return order, round(engine.usage_max * (len(engine.pool.blocks) - 1))


def check_admission(engine, seed, answers):
    for prompt in plan.burst(seed):
        until_stored(engine, prompt, STORED_TOKENS)
    loaded = engine.counters()["blocks_loaded"]
    engine.forget()  # so that the burst's requests are the first to get a number
    admissions = Admissions(engine.scheduler)
    order, blocks = admission_of(engine, seed)
    assert engine.counters()["blocks_loaded"] > loaded
    admissions.check(order, answers[ADMISSION][0])
    assert blocks <= answers[ADMISSION][1], f"{blocks} blocks, not {answers[ADMISSION][1]}"


def next_turn(prompt, answers):
    """Needs the blocks of the answer, too."""
    return prompt + answers[tuple(prompt)].tokens + NEXT_TURN


def options_of(setup, nodes):
    options = {
        "endpoints": [node.endpoint for node in nodes],
        "data_path": "tcp" if setup.path == "ring" else "automatic",
        "kv_form": "exact" if setup.form == "exact" else "plain",
        "layerwise": setup.mode == "by-layer",
        "always_load": setup.mode not in ("jump", "split"),
        "load_ring_mib": 1,
        "staging_mib": 2,
        # A case loads two runs and a tail, and saves a third run. A split needs runs behind its
        # gaps, because a lookup does not search for an earlier tail behind a missing run.
        "run_tokens": 64 if setup.mode == "split" else 128,
        "copy_buffer_bytes": 0,  # the prompts stay spread over both nodes
        "node_patience": DEADLINE_SECONDS / 2,
        "find_deadline": DEADLINE_SECONDS,
        "load_deadline": DEADLINE_SECONDS,
        "store_deadline": DEADLINE_SECONDS,
    }
    if setup.mode == "split":
        options["side_pass"] = True
    if setup.path != "host" and not current_platform.is_cuda():
        options["test_device"] = device_like_a_gpu()
    return options


def device_like_a_gpu():
    """For this process, and the servers that it starts."""
    if not stand_in.BUILT:
        return "test:20"
    stand_in.load("lag_ms=20")
    return "cuda:0"


def engine_of(setup, folder, nodes, **more):
    if setup.mode == "split":
        without_jumps().start()  # until the process ends
    engine = MatrixEngine(
        folder, setup.model, setup.scheduling, setup.form, options_of(setup, nodes), **more
    )
    if setup.form != "plain":
        engine.llm.collective_rpc(witness.watch, args=(folder,))
    if setup.mode == "documents":
        engine.params = LOADS_DOCUMENTS
    if setup.mode in ("jump", "split"):
        side = engine.scheduler.connector._scheduler
        side._report_prefill = lambda *_: None

        def seem_slow():
            """So that loads pay on a busy machine, too. A report moves the estimate a little."""
            for _ in range(60):
                side._client.report_compute(STORED_TOKENS, PREFILL_SECONDS)

        engine.before_request = seem_slow
    return engine


def run_setup(setup, folder, seed, answers):
    """Raises AssertionError, or returns a line for each case."""
    with LocalNode(*NODE) as healthy, LocalNode(*NODE) as failing:
        nodes = healthy, failing
        if setup.scheduling == "resized":
            in_own_process(store_with_four_ranks, setup, folder, seed, healthy)
        lines = in_own_process(meet_faults, setup, folder, seed, answers, nodes, serves=failing)
        in_own_process(read_all, setup, folder, seed, answers, nodes)
    return lines


def store_with_four_ranks(setup, folder, seed, node):
    engine = engine_of(setup, folder, [node], tensor_parallel_size=4)
    for case in setup.cases:
        until_stored(engine, case.prompts(seed)[0], STORED_TOKENS)
    engine.close()


def meet_faults(setup, folder, seed, answers, nodes, failing):  # noqa: PLR0917
    engine = engine_of(setup, folder, nodes)
    if setup.scheduling in plan.DRAFTS:
        right = {prompt: said.tokens for prompt, said in answers.items()}
        engine.llm.collective_rpc(draft_from, args=(right,))
    for case in setup.cases if setup.scheduling == "resized" else ():
        assert engine.ask([case.prompts(seed)[0]], 1)[0].cached == STORED_TOKENS
    if setup.scheduling == "burst" and setup.mode not in SIDE_MODES:
        check_admission(engine, seed, answers)
    # Nothing verifies views, because they do not leave the host's memory.
    saboteur = Saboteur(engine, failing, nodes[0], damages=setup.path == "ring")
    lines = []
    for case in setup.cases:
        print(f"case {case}", flush=True)
        run = run_burst if setup.scheduling == "burst" else run_case
        lines.append(f"{case}: {run(engine, saboteur, setup, case, seed, answers)}")
    if setup.mode == "documents":
        check_repair(engine, folder, seed)
    if setup.scheduling == "preemption":
        assert engine.metric("num_preemptions") > 0
    if setup.scheduling in plan.DRAFTS:
        accepted = engine.metric("spec_decode_num_accepted_tokens")
        assert 0 < accepted < engine.metric("spec_decode_num_draft_tokens")
    assert not engine.counters()["unexpected_errors"]
    engine.close()
    return lines


def in_mode(setup):
    """Around a case. Requests then jump although the link is fast."""
    if setup.mode != "jump":
        return contextlib.nullcontext()
    return mock.patch.object(
        ways, "before_jump", lambda offer, *_: dataclasses.replace(offer, end=offer.begin)
    )


def run_burst(engine, saboteur, setup, case, seed, answers):  # noqa: PLR0917
    """The fault meets the first load. The other prompts are on either node."""
    prompts = plan.burst(seed)
    store_burst(engine, setup, prompts, answers)
    store_on_both(engine, saboteur, prompts[0])
    engine.forget()
    before, engine.usage_max = engine.counters(), 0
    saboteur.arm(case, prompts[0])
    with in_mode(setup):
        ask_burst(engine, setup, prompts, answers)
    saboteur.end()
    gained = {name: count - before[name] for name, count in engine.counters().items()}
    failed, beside = gained["blocks_load_failed"], gained["tokens_computed_beside_loads"]
    seen = (
        f"used {engine.usage_max:.0%} of the cache, {failed} blocks failed, {beside} tokens beside"
    )
    assert saboteur.struck, seen
    assert engine.usage_max > FULL_USAGE, seen
    assert beside if setup.mode in ("jump", "split") else saboteur.failed, seen
    assert saboteur.by_layer == setup.loads_by_layer(release()), seen
    return seen


def ask_burst(engine, setup, prompts, answers):
    said = engine.ask(prompts, plan.BURST_ANSWER_TOKENS)
    for prompt, one in zip(prompts, said, strict=True):
        check(one, answers[tuple(prompt)], setup)
    return said


def store_burst(engine, setup, prompts, answers):
    """Asks until all prompts hit."""
    end = time.monotonic() + 2 * RECOVERY_SECONDS
    while prompts:
        assert time.monotonic() < end, engine.counters()
        engine.forget()
        said = ask_burst(engine, setup, prompts, answers)
        prompts = [p for p, one in zip(prompts, said, strict=True) if one.cached < STORED_TOKENS]


def run_case(engine, saboteur, setup, case, seed, answers):  # noqa: PLR0917
    prefix, prompts = case.prompts(seed)
    store_on_both(engine, saboteur, prefix)
    engine.forget()
    before = engine.counters()
    saboteur.arm(case, prompts[0])
    with in_mode(setup):
        said = engine.ask(prompts)
    if engine.pools and case.moment == "during-save":
        # The connector saves after vLLM has accepted a step, with which a pooling request ends.
        engine.step_until(lambda: saboteur.struck, "the connector saves")
    saboteur.end()
    for prompt, one in zip(prompts, said, strict=True):
        check(one, answers[tuple(prompt)], setup)
    gained = {name: count - before[name] for name, count in engine.counters().items()}
    loaded = gained["blocks_loaded"]
    if setup.mode in SIDE_MODES:
        assert saboteur.struck
        return check_side_work(setup, case, said[0], gained)
    if setup.mode == "jump":
        assert saboteur.struck
        return check_jump(case, said[0], gained)
    seen = f"offered {saboteur.offered} tokens, failed {saboteur.failed}, loaded {loaded} blocks"
    harms = case.fault != "full-ring"
    assert saboteur.struck, seen
    assert saboteur.by_layer == (setup.loads_by_layer(release()) and saboteur.offered > 0), seen
    if harms and case.moment == "before-lookup":
        assert saboteur.offered < STORED_TOKENS, seen
    else:
        assert saboteur.offered == STORED_TOKENS, seen
        assert saboteur.failed == (harms and case.moment != "during-save"), seen
        assert saboteur.failed or (said[0].cached == STORED_TOKENS and loaded > 0), seen
    return seen


def ingest_documents(engine, prompt):
    """Those that the engine's requests name."""
    usual = engine.params
    engine.params = {"documents": usual["documents"], "ingest": "memory"}
    engine.ask([prompt], 1)
    engine.params = usual


def check_repair(engine, folder, seed):
    """The cases load exact KV. Here documents move, and all ranks must choose the same tokens."""
    lead, *documents = (random_tokens((seed, number), 60) for number in range(4))
    tokens, ranges = joined(lead, documents, [5, 6, 7, 8])
    engine.params = {"documents": ranges, "max_offload_tokens": 0}
    replies = []

    def loads():
        ingest_documents(engine, tokens)
        engine.forget()
        (reply,) = engine.ask([tokens], 1)
        replies.append(reply)
        return reply.reuse["tokens_loaded"] == 180

    what = "the nodes answer again, and have the documents"
    until(loads, what, RECOVERY_SECONDS, pause=0, details=lambda: replies[-1].reuse)
    said = replies[-1]
    model = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    expected, repaired = repair_reference.next_token(model, tokens, ranges, "query")
    assert said.reuse["tokens_repaired"] == len(repaired)
    assert abs(said.numbers[0] - expected[said.tokens[0]]) < 2e-3


def check_jump(case, said, gained):
    """The failing node has the checkpoint or the last run, and every second object before."""
    jumps, computed = gained["loads_with_jump"], gained["tokens_computed_beside_loads"]
    seen = f"{jumps} jumps, computed {computed} tokens beside them, {said.cached} cached"
    if case.fault == "full-ring" or case.moment == "during-save":
        assert jumps, seen  # on a busy machine, the front may overtake the load
        return seen
    assert said.cached < STORED_TOKENS - 32, seen
    if case.moment != "before-lookup":
        assert jumps, seen
        # The other faults can fail the load within the first step, which ends the jump.
        steps_min = 2 if case.fault == "stall" else 1
        assert computed >= steps_min * FRONT_STEP_TOKENS, seen
    return seen


def check_side_work(setup, case, said, gained):
    """The healthy node has every second chunk. Side passes compute those that the other one does
    not deliver."""
    harms = case.fault != "full-ring" and case.moment != "during-save"
    if setup.mode == "split":
        loaded, computed = gained["blocks_loaded"], gained["tokens_computed_beside_loads"]
        seen = f"loaded {loaded} blocks, computed {computed} tokens beside them"
    else:
        loaded, computed = said.reuse["tokens_loaded"], said.reuse["tokens_computed"]
        seen = f"loaded {loaded} tokens of documents, computed {computed}"
    # A worker's client asks the frozen node for all blocks first, and a split does not wait for it.
    assert loaded > 0 or (setup.mode, case.fault) == ("split", "stall"), seen
    assert computed > 0 or not harms, seen
    return seen


def check(said, right, setup):
    wrong = said.differs(
        right, dtype_and_slack(setup.model, setup.form)[1], may_fork=setup.form != "plain"
    )
    assert not wrong, f"WRONG ANSWER after {said.cached} cached tokens: {wrong}"


def store_on_both(engine, saboteur, prompt):
    """After a fault each client of the engine reconnects at its own time. So a load from both nodes
    must succeed before the next fault."""
    end = time.monotonic() + RECOVERY_SECONDS
    until_stored(engine, prompt, STORED_TOKENS)
    saboteur.spread()
    while until_stored(engine, prompt, STORED_TOKENS) > 1:
        assert time.monotonic() < end, engine.counters()
        saboteur.spread()


def until_stored(engine, prompt, tokens, tokens_out=1, each=lambda _: None):
    """Asks until the engine loads so many tokens without a failure. Returns how often it asked."""
    end = time.monotonic() + RECOVERY_SECONDS
    for attempt in itertools.count():
        if engine.params:
            ingest_documents(engine, prompt)
            tokens = DOCUMENT_TOKENS
        engine.forget()
        failed = engine.counters().get("blocks_load_failed", 0)
        computed = engine.counters().get("tokens_computed_beside_loads", 0)
        (said,) = engine.ask([prompt], tokens_out)
        each(said)
        whole = said.reuse is None or said.reuse["tokens_loaded"] == DOCUMENT_TOKENS
        whole &= engine.counters()["tokens_computed_beside_loads"] == computed
        if whole and said.cached == tokens and engine.counters()["blocks_load_failed"] == failed:
            return attempt + 1
        assert time.monotonic() < end, f"{said.cached} of {tokens} tokens; {engine.counters()}"
        time.sleep(min(0.05 * attempt, 0.5))


def read_all(setup, folder, seed, answers, nodes):
    """A failed node leaves gaps, behind which no engine would look. So this engine fills them, and
    then must load everything. The nodes keep the first version of each block."""
    ranks = {"tensor_parallel_size": 1} if setup.scheduling == "resized" else {}
    engine = engine_of(setup, folder, nodes, **ranks)
    block = engine.scheduler.block_size
    if setup.scheduling == "burst":
        store_burst(engine, setup, plan.burst(seed), answers)
    for case in () if setup.scheduling == "burst" else setup.cases:
        for prompt in case.prompts(seed)[1]:
            asked = next_turn(prompt, answers)
            each = functools.partial(check, right=answers[tuple(asked)], setup=setup)
            tokens = (len(asked) - 1) // block * block
            until_stored(engine, asked, tokens, NEXT_TOKENS, each)
    assert not engine.counters()["unexpected_errors"]
    if setup.form != "plain":
        assert (engine.counters()["blocks_loaded_from_parts"] > 0) == (setup.form == "exact")
        assert setup.mode == "split" or all(engine.llm.collective_rpc(witness.compared))
    engine.close()
