"""SGLang's real scheduler and event loop without a model. A process can have only one.

Three replacements stand for the outside: the receiver of requests, the forward pass, and the sender
of answers. The forward pass writes each token into its KV, and checks each prefix that it finds.
"""

from sglang_engine import write_model  # before sglang

# isort: split
import collections
import itertools
import os
import tempfile
from array import array
from dataclasses import dataclass

import torch
import transformers
from sglang.srt.layers.logits_processor import LogitsProcessorOutput
from sglang.srt.managers import scheduler as theirs
from sglang.srt.managers.io_struct import AbortReq, TokenizedGenerateReqInput
from sglang.srt.sampling.sampling_params import SamplingParams
from support.ports import free_port

VOCABULARY = range(3, 259)
TOKEN_BYTES = 16  # of the model "dense"
WINDOW_TOKENS = 128
CONTEXT_TOKENS = 136 << 10
_SAMPLED_TOKEN = 7
# The layers with a window, and its tokens. With its header, a page of 512 tokens of "hybrid" takes
# as much of a node as five pages of its layer with full attention.
_WINDOWS = {"window": (1, WINDOW_TOKENS), "hybrid": (7, 1024)}


def _write_model(folder, kind):
    """`kind`: "dense", "window", "hybrid" or "gdn"."""
    sizes = dict(
        vocab_size=320, hidden_size=4, intermediate_size=4, head_dim=2, num_attention_heads=2,
        num_key_value_heads=1, max_position_embeddings=CONTEXT_TOKENS,
    )  # fmt: skip
    torch.manual_seed(1)
    if kind == "dense":
        config = transformers.LlamaConfig(**sizes, num_hidden_layers=1)
        transformers.LlamaForCausalLM(config).save_pretrained(folder)
    elif kind in _WINDOWS:
        count, window = _WINDOWS[kind]
        layers = [*["sliding_attention"] * count, "full_attention"]
        config = transformers.Gemma3TextConfig(
            **sizes, num_hidden_layers=len(layers), sliding_window=window, layer_types=layers
        )
        transformers.Gemma3ForCausalLM(config).save_pretrained(folder)
    else:
        write_model(folder, kind)


@dataclass(eq=False)
class Answer:
    name: str
    tokens: int = 0
    cached: int = 0
    end: dict | None = None  # SGLang's reason


class Scheduler:
    """`options`: SGLang's. A subclass can give time to the steps, in the three methods on_...()."""

    def __init__(self, kind="dense", **options):
        os.environ["SGLANG_ALLOW_OVERWRITE_LONGER_CONTEXT_LEN"] = "1"
        on_a_cpu = dict(
            device="cpu", dtype="float32", attention_backend="torch_native", page_size=64,
            skip_tokenizer_init=True, grammar_backend="none", max_total_tokens=1 << 16,
            context_length=CONTEXT_TOKENS, max_running_requests=64, chunked_prefill_size=8192,
            disable_custom_all_reduce=True, nccl_port=free_port(), served_model_name=kind,
            watchdog_timeout=1e9, log_level="error",
        )  # fmt: skip
        with tempfile.TemporaryDirectory() as folder:
            _write_model(folder, kind)
            args = theirs.ServerArgs(model_path=folder, **on_a_cpu | options)
            theirs.publish(args, role="scheduler", ranks=theirs.SpawnRanks(world_rank=0, gpu_id=0))
            self.sglang = own = theirs.Scheduler(args, theirs.PortArgs.init_new(args))
        self.cache = own.tree_cache
        self.linker = self.cache.linker and self.cache.linker.cache_linker
        self.counters = collections.Counter()
        self.open = {}  # the answers that have not ended, by name
        self.replies = []  # to other messages than requests
        self._messages = []
        self._names = (f"{number:08}" for number in itertools.count())
        self._checked = set()
        pool = own.token_to_kv_pool_allocator.get_kvcache()
        self._stamps = getattr(pool, "full_kv_pool", pool).v_buffer[-1].flatten(1)[:, 0]
        type(own.request_receiver).recv_requests = lambda *_, **__: self._receive()
        sender = type(own.ipc_channels.send_to_tokenizer)
        sender.send_output = lambda _, output, *__, **___: self._take(output)
        own.tp_worker.forward_batch_generation = self._forward
        process = own.process_batch_result
        own.process_batch_result = lambda *given: (self.on_result(), process(*given))[1]
        own.gracefully_exit = True
        own.run_event_loop()

    def on_forward(self, chunks):
        """A step is launched. `chunks`: the positions that it computes, by the requests' names."""

    def on_result(self):
        """SGLang waits for its oldest step."""

    def on_tokens(self, answer):
        """SGLang has sent some."""

    def add(self, prompt, answer_tokens, **more):
        """It arrives in the next step."""
        sampling = SamplingParams(temperature=0, max_new_tokens=answer_tokens, stop_token_ids=[])
        sampling.normalize(None)
        answer = Answer(next(self._names))
        self.open[answer.name] = answer
        request = TokenizedGenerateReqInput(
            rid=answer.name, input_text=None, input_ids=array("q", prompt), input_embeds=None,
            mm_inputs=None, token_type_ids=None, sampling_params=sampling, stream=True,
            return_logprob=False, logprob_start_len=-1, top_logprobs_num=0, token_ids_logprob=None,
            **more,
        )  # fmt: skip
        self.send(request)
        return answer

    def send(self, message):
        self._messages.append(message)

    def step(self):
        """One pass of SGLang's event loop."""
        self.sglang.gracefully_exit = False
        theirs.dispatch_event_loop(self.sglang)

    def flush(self):
        assert self.sglang.flush_cache()
        self._stamps.zero_()

    def _receive(self):
        self.sglang.gracefully_exit = True  # after this pass
        messages = self._messages
        self._messages = []
        return messages

    def _forward(self, batch, **_):
        ends = batch.seq_lens_cpu.tolist()
        is_prefill = batch.forward_mode.is_extend()
        counts = list(batch.extend_lens) if is_prefill else [1] * len(ends)
        places = zip(batch.reqs, counts, ends, strict=True)
        chunks = {request.rid: range(end - count, end) for request, count, end in places}
        self.counters["steps"] += 1
        self.on_forward(chunks)
        self._stamps[batch.out_cache_loc] = batch.input_ids.float()
        for request, row in (
            zip(batch.reqs, batch.req_pool_indices, strict=True) if is_prefill else ()
        ):
            self._check_prefix(request, row, chunks[request.rid].start)
        return theirs.GenerationBatchResult(
            logits_output=LogitsProcessorOutput(next_token_logits=None),
            next_token_ids=torch.full((len(ends),), _SAMPLED_TOKEN),
        )

    def _check_prefix(self, request, row, tokens):
        """Once for each admission."""
        admission = request.rid, request.retraction_count
        is_checked = admission in self._checked
        self._checked.add(admission)
        if is_checked or not tokens:
            return
        if self.linker is not None:
            self.linker.layer_done_counter.wait_until(self.linker.layer_done_counter.num_layers)
        slots = self.sglang.req_to_token_pool.req_to_token[row, :tokens]
        right = torch.frombuffer(request.full_untruncated_fill_ids[:tokens], dtype=torch.int64)
        assert torch.equal(self._stamps[slots], right.float()), f"WRONG KV of {request.rid}"
        self.counters["checked_tokens"] += tokens

    def _take(self, output):
        if isinstance(output, AbortReq):
            if answer := self.open.pop(output.rid, None):
                answer.end = output.finished_reason or {"type": "abort"}
        elif hasattr(output, "finished_reasons"):
            statistics = output.request_stats or [None] * len(output.rids)
            rows = output.rids, output.completion_tokens, statistics, output.finished_reasons
            for name, tokens, its, end in zip(*rows, strict=True):
                answer = self.open[name] if end is None else self.open.pop(name)
                answer.tokens = tokens
                answer.cached = its.cached_tokens if its else answer.cached
                answer.end = end
                self.on_tokens(answer)
        else:
            self.replies.append(output)
