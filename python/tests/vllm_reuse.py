"""Shared by the tests and benchmarks of side passes: requests that return log-probabilities."""

import random
import time
from dataclasses import dataclass

import torch
from support.waiting import step_until
from vllm_checks import scheduler_of


@dataclass
class Reply:
    log_probabilities: torch.Tensor  # of the first token, by token
    reuse: dict  # of the response's kv_transfer_params
    cached: int
    seconds: float

    def differs_from(self, log_probabilities):
        return float((self.log_probabilities - log_probabilities).abs().max())


def forget(engine):
    """Ends all saves, and empties vLLM's own cache."""
    step_until(
        lambda: not scheduler_of(engine).has_requests(),
        engine.llm.llm_engine.step,
        "the connector needs no more steps",
        60,
    )
    assert engine.llm.reset_prefix_cache()


def sampling(params=None, **more):
    from vllm import SamplingParams

    settings = dict(temperature=0, max_tokens=1, ignore_eos=True, detokenize=False) | more
    return SamplingParams(extra_args={"kv_transfer_params": params} if params else None, **settings)


def ask(engine, tokens, params=None, *, keep_cache=False, salt=None, only=None, lora=None):
    """`only`: the tokens whose log-probabilities are wanted. For all, the engine needs
    max_logprobs=-1."""
    if not keep_cache:
        forget(engine)
    prompt = {"prompt_token_ids": list(tokens)} | ({"cache_salt": salt} if salt else {})
    wanted = {"logprobs": -1} if only is None else {"logprob_token_ids": only} if only else {}
    how, began = sampling(params, **wanted), time.monotonic()
    (output,) = engine.llm.generate([prompt], how, use_tqdm=False, lora_request=lora)
    seconds = time.monotonic() - began
    first = output.outputs[0].logprobs[0] if wanted else {}
    values = torch.zeros(max(first, default=0) + 1)
    values[list(first)] = torch.tensor([each.logprob for each in first.values()])
    reuse = (output.kv_transfer_params or {}).get("reuse")
    return Reply(values, reuse, output.num_cached_tokens, seconds)


def random_tokens(seed, count):
    draw = random.Random(str(seed))
    return [draw.randrange(3, 250) for _ in range(count)]


def joined(lead, documents, question, gap=(7,)):
    """The tokens of a prompt, and the ranges of its documents."""
    tokens, ranges = list(lead), []
    for document in documents:
        ranges.append([len(tokens), len(tokens) + len(document)])
        tokens += [*document, *gap]
    return tokens + list(question), ranges


def ingest(engine, lead, documents, durability="memory", salt=None, **more):
    tokens, ranges = joined(lead, documents, [])
    params = {"documents": ranges, "ingest": durability, **more}
    reuse = ask(engine, tokens, params, keep_cache=True, salt=salt, only=[]).reuse
    assert reuse["error"] == "", reuse
    return reuse
