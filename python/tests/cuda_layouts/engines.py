"""The engines of the families, over workers that write patterns."""

import copy

from families.engines import FamilyEngine, OffloadingEngine
from host_platform import nothing
from vllm import SamplingParams

# The first three undo what other tests choose in vLLM's place.
_ARGUMENTS = dict(
    dtype="auto", block_size=None, enforce_eager=False, kv_cache_memory_bytes=128 << 20,
    max_num_batched_tokens=2048, worker_cls="cuda_layouts.worker.PatternWorker",
)  # fmt: skip


class WrongPages(AssertionError):
    """Its argument has their number by layer."""


class PatternEngine(FamilyEngine):
    """`model`: what Model.write() returns. The connector has its defaults, but longer deadlines.
    It never learns the speed of prefill, because patterns are computed faster than any load."""

    _OPTIONS = (("always_load", None),)

    def __init__(self, model, node=None, options=(), ranks=1):
        arguments = _ARGUMENTS | copy.deepcopy(model) | {"tensor_parallel_size": ranks}
        super().__init__(node=node, options=dict(self._OPTIONS) | dict(options), **arguments)
        if self.side:
            self.side._report_prefill = nothing
        self.pages = 0  # that hits have brought back, on all ranks
        self.may_lack_pages = set()  # layers of a draft model that reads only a prompt's end

    def ask(self, prompts, tokens=2):
        """Raises WrongPages."""
        answers, wrong_by_layer = super().ask(prompts, tokens), {}
        for compared in self.llm.collective_rpc("take_compared"):
            assert bool(compared) == any(each.cached for each in answers)
            for layer, pages, wrong in compared:
                assert pages or layer in self.may_lack_pages, f"the hit has no page of {layer}"
                self.pages += pages
                wrong_by_layer |= {layer: wrong} if wrong else {}
        if wrong_by_layer:
            raise WrongPages(wrong_by_layer)
        return answers

    def prefill(self, prompt):
        """For another engine. Returns the kv_transfer_params of its request."""
        asked = {"kv_transfer_params": {"do_remote_decode": True}}
        how = SamplingParams(max_tokens=1, detokenize=False, extra_args=asked)
        (output,) = self.llm.generate({"prompt_token_ids": prompt}, how, use_tqdm=False)
        self.alone([5], 1)  # waits for the saves
        # vLLM would report this as the hit of the other engine.
        del output.kv_transfer_params["remote_prefill_cached_tokens"]
        return output.kv_transfer_params

    def forget(self):
        super().forget()
        self.llm.collective_rpc("spoil_cache")


class PatternOffloadingEngine(PatternEngine, OffloadingEngine):
    _OPTIONS = ()
