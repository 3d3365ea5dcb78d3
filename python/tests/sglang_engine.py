"""A real SGLang with a tiny model of random weights, on host_platform. Start each engine in a
process of its own: its schedulers inherit that process's changes."""

from host_platform import sglang_device, sglang_drafts, sglang_layers  # noqa: F401 (before sglang)

# isort: split
import gc
import json
import os
import pathlib
from dataclasses import dataclass

import sglang
import torch
import transformers
from manual_examples import configurations
from sglang.srt.entrypoints import engine
from vllm_models import SIZES, WRITERS

if not sglang.__version__.startswith("0."):  # only dense models run with SGLang 0.5
    sglang_layers.install()
    sglang_drafts.install()
gc.freeze()  # each engine collects several times at its start
os.environ["SGLANG_MAMBA_CONV_DTYPE"] = "float32"  # so that a hit rounds nothing

PAGE = "docs/engines/sglang.md"
(LINKER,) = configurations(PAGE, "--unified-cache-external-linker-config")
(HICACHE,) = configurations(PAGE, "--hicache-storage-backend-extra-config")
ANSWER_TOKENS = 4
_HOST_CACHE_SECONDS = 60


def write_model(folder, kind):
    """`kind`: one of WRITERS, or "gdn" for a Qwen3-Next."""
    if kind == "gdn":
        torch.manual_seed(1)
        config = transformers.Qwen3NextConfig(
            **SIZES, num_hidden_layers=4, num_key_value_heads=2, head_dim=32,
            full_attention_interval=2, linear_num_key_heads=2, linear_num_value_heads=2,
            linear_key_head_dim=16, linear_value_head_dim=16, num_experts=2, num_experts_per_tok=2,
            moe_intermediate_size=32, shared_expert_intermediate_size=32,
        )  # fmt: skip
        model = transformers.Qwen3NextForCausalLM(config)
        for layer in model.model.layers[::2]:
            layer.linear_attn.A_log.data.fill_(-5)  # a long memory
        model.save_pretrained(folder)
    else:
        WRITERS[kind](folder, 2)
    # Published checkpoints have these fields, which transformers does not write.
    more = {"mla": {"moe_layer_freq": 1}, "gdn": {"full_attention_interval": 2}}.get(kind, {})
    file = pathlib.Path(folder, "config.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | more))
    return str(folder)


def linker(endpoints, **options):
    """SGLang's options, as in the manual."""
    extra = LINKER["linker_extra_config"] | {"endpoints": endpoints, **options}
    return {
        "enable_unified_cache_external_linker": True,
        "unified_cache_external_linker_backend": "dynamic",
        "unified_cache_external_linker_config": LINKER | {"linker_extra_config": extra},
    }


def hicache(endpoints, **options):
    extra = HICACHE | {"endpoints": endpoints, "find_deadline": 5, "load_deadline": 5, **options}
    return {
        "enable_hierarchical_cache": True,
        "hicache_ratio": 2,
        "hicache_storage_backend": "dynamic",
        "hicache_storage_prefetch_policy": "wait_complete",
        "hicache_storage_backend_extra_config": json.dumps(extra),
    }


@dataclass
class Answer:
    tokens: list
    logprobs: list  # of some tokens of the vocabulary, at each position
    cached: int
    retractions: int

    def equals(self, other):
        close = torch.allclose(*map(torch.tensor, (self.logprobs, other.logprobs)), atol=2e-3)
        return self.tokens == other.tokens and close


class Engine:
    def __init__(self, folder, **options):
        on_a_cpu = dict(
            device="cpu", dtype="float32", attention_backend="torch_native", sleep_on_idle=True,
            skip_tokenizer_init=True, grammar_backend="none", max_total_tokens=4096,
            context_length=2048, max_running_requests=8, max_mamba_cache_size=64,
            disable_custom_all_reduce=True, log_level="info",
        )  # fmt: skip
        self.sglang = engine.Engine(model_path=folder, **on_a_cpu | options)
        self._has_host_cache = options.get("enable_hierarchical_cache", False)

    def call(self, name, *arguments):
        """A method of SGLang's tokenizer manager, as its HTTP server calls it."""
        method = getattr(self.sglang.tokenizer_manager, name)
        return self.sglang.loop.run_until_complete(method(*arguments))

    def flush(self):
        """One attempt. SGLang refuses it while its own host cache copies pages, with any backend,
        so only an engine with that cache may wait."""
        # SGLang can count a request as running for one pass of its loop after the answer.
        self.call("get_internal_state")
        reply = self.call("flush_cache", _HOST_CACHE_SECONDS if self._has_host_cache else None)
        assert reply.success, reply

    def ask_all(self, prompts, tokens=ANSWER_TOKENS, flush=True, **request):
        """At once. With `flush`, SGLang's own caches are empty afterwards."""
        said = self.sglang.generate(
            input_ids=prompts, return_logprob=True, token_ids_logprob=list(range(0, 320, 20)),
            sampling_params={"temperature": 0, "max_new_tokens": tokens, "ignore_eos": True},
            **request,
        )  # fmt: skip
        if flush:
            self.flush()
        return [
            Answer(
                each["output_ids"],
                [[n for n, *_ in row] for row in each["meta_info"]["output_token_ids_logprobs"]],
                each["meta_info"]["cached_tokens"],
                each["meta_info"]["num_retractions"],
            )
            for each in said
        ]

    def ask(self, prompt, **more):
        return self.ask_all([prompt], **more)[0]
