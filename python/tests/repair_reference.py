"""An oracle for the repair methods, in plain torch and float32. It shares no code with them.

    log_probabilities, repaired = next_token(model, tokens, ranges, "query")

The model is a Llama, Qwen or DeepSeek V2 of transformers. A document's KV, with K before RoPE, is
computed directly behind the lead: the tokens before the first document. One causal pass then
computes the repaired tokens and all tokens outside of documents. MLA keeps K and V for each head.

CI has no time for a trained model. So `python python/tests/repair_reference.py` writes the results
of MODEL to repair_reference.json, in about two minutes.
"""

import itertools
import json
import math
import os
import pathlib
import statistics
import sys
from functools import cached_property

import torch

METHODS = (
    "none",
    "epic",
    "mpic",
    "mepic",
    "kvlink",
    "query",
    "cacheblend",
    "cacheclip",
    "cachecraft",
)
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
SEEDS = range(1000, 1008)
RESULTS = pathlib.Path(__file__).with_suffix(".json")
RESULTS_QUERY_PERCENT = 15
WINDOW_TOKENS = 8  # of cacheclip


def next_token(model, tokens, ranges, method, block_tokens=32):
    """The log-probabilities of the token after `tokens`, and the sorted positions that were
    repaired. `ranges`: [begin, end) of each document, ascending; at least one token follows the
    last. `method`: "full" or one of METHODS."""
    end = ranges[-1][1]
    return Context(model, tokens[:end], ranges).answer(tokens[end:], method, block_tokens)


def _has_mla(model):
    return hasattr(model.config, "kv_lora_rank")


def _project(attention, x):
    q, k, v = (
        project(x).unflatten(1, (-1, attention.head_dim))
        for project in (attention.q_proj, attention.k_proj, attention.v_proj)
    )
    if hasattr(attention, "q_norm"):
        q, k = attention.q_norm(q), attention.k_norm(k)
    return q, k, v


def _rotate(vectors, angles, at):
    cos, sin = (part[0, at, None] for part in angles)
    first, second = vectors.chunk(2, -1)
    return vectors * cos + torch.cat([-second, first], -1) * sin


def _project_mla(attention, x):
    heads = attention.num_heads
    if attention.q_lora_rank is None:
        q = attention.q_proj(x)
    else:
        q = attention.q_b_proj(attention.q_a_layernorm(attention.q_a_proj(x)))
    compressed, key = attention.kv_a_proj_with_mqa(x).tensor_split([attention.kv_lora_rank], -1)
    expanded = attention.kv_b_proj(attention.kv_a_layernorm(compressed)).unflatten(1, (heads, -1))
    k, v = expanded.tensor_split([attention.qk_nope_head_dim], -1)
    return q.unflatten(1, (heads, -1)), torch.cat([k, key[:, None].expand(-1, heads, -1)], -1), v


def _rotate_mla(vectors, angles, at):
    """The angles are complex numbers, for the last pairs of neighbouring channels."""
    rest, last = vectors.tensor_split([-2 * angles.shape[-1]], -1)
    pairs = torch.view_as_complex(last.unflatten(-1, (-1, 2)).contiguous())
    return torch.cat([rest, torch.view_as_real(pairs * angles[0, at, None]).flatten(-2)], -1)


def forward(model, tokens, kv, rows, observe=None):
    """Computes the tokens at the positions `rows`, and returns their last hidden states. Each layer
    writes their KV into `kv`, [layer, K or V, position, head, channel], before it attends.
    observe(layer, logits) gets the scaled and masked logits, [head, row, position]."""
    rows, positions = torch.tensor(list(rows), dtype=torch.long), torch.arange(len(tokens))
    if not len(rows):
        return None
    x = model.model.embed_tokens(torch.tensor(tokens)[rows])
    angles = model.model.rotary_emb(x, positions[None])
    project, rotate = (_project_mla, _rotate_mla) if _has_mla(model) else (_project, _rotate)
    for number, layer in enumerate(model.model.layers):
        attention, normed = layer.self_attn, layer.input_layernorm(x)
        q, k, v = project(attention, normed)
        all_v = kv[number, 1, ..., : v.shape[-1]]
        kv[number, 0, rows], all_v[rows] = k, v
        keys, values = (
            part.repeat_interleave(q.shape[1] // k.shape[1], 1)
            for part in (rotate(kv[number, 0], angles, positions), all_v)
        )
        logits = torch.einsum("rhc,phc->hrp", rotate(q, angles, rows), keys) * attention.scaling
        logits.masked_fill_(positions > rows[:, None], -math.inf)
        if observe:
            observe(number, logits)
        x = x + attention.o_proj(
            torch.einsum("hrp,phc->rhc", logits.softmax(-1), values).flatten(1)
        )
        x = x + layer.mlp(layer.post_attention_layernorm(x))
    return x


def best(scores, candidates, count):
    """The `count` candidates with the highest scores. Of equal ones, the first."""
    return sorted(candidates, key=lambda candidate: -float(scores[candidate]))[:count]


class Context:
    """A prompt up to the end of its last document. It keeps all that no question changes."""

    def __init__(self, model, tokens, ranges, query_percent=28):
        self.query_percent = query_percent
        assert model.dtype == torch.float32
        self.model, self.tokens = model, list(tokens)
        self.documents = [range(begin, end) for begin, end in ranges]
        self.moved = self.documents[1:]
        self.inside = list(itertools.chain(*self.documents))
        self.candidates = list(itertools.chain(*self.moved))
        self.outside = sorted(set(range(len(tokens))) - set(self.inside))
        self._passes = {}

    @torch.inference_mode()
    def answer(self, question, method, block_tokens=32):
        """As next_token(). `question`: all tokens after the last document."""
        question = list(question)
        if method == "full":
            repaired, kv = [], self.full
        else:
            repaired = sorted(self._choose(method, question, block_tokens))
            stored = {"kvlink": "alone", "cachecraft": "reordered"}.get(method, "behind_lead")
            kv = self._repair(stored, repaired)
        _, hidden = self._append(self.tokens, kv, question)
        return self.model.lm_head(self.model.model.norm(hidden[-1])).log_softmax(-1), repaired

    def _empty(self, tokens):
        layers = self.model.model.layers
        first = layers[0].self_attn
        size = first.qk_head_dim if _has_mla(self.model) else first.head_dim
        return torch.zeros(len(layers), 2, tokens, self.model.config.num_key_value_heads, size)

    def _append(self, before, kv, tokens, observe=None):
        """Computes `tokens` behind the tokens `before`, whose KV is `kv`. Returns the KV and the
        hidden states of the new ones."""
        kv = torch.cat([kv, self._empty(len(tokens))], 2)
        rows = range(len(before), kv.shape[2])
        hidden = forward(self.model, before + tokens, kv, rows, observe)
        return kv[:, :, len(before) :], hidden

    def _repair(self, stored, repaired):
        """The part of the causal pass that lies before the question."""
        name = stored, tuple(repaired)
        if name not in self._passes:
            kv = getattr(self, stored).clone()
            forward(self.model, self.tokens, kv, sorted(self.outside + repaired))
            self._passes[name] = kv
        return self._passes[name]

    @cached_property
    def full(self):
        return self._append([], self._empty(0), self.tokens)[0]

    @cached_property
    def behind_lead(self):
        return self._apart(self.documents[0].start)

    @cached_property
    def alone(self):
        return self._apart(0)

    def _apart(self, lead):
        """The KV of each document, computed behind the first `lead` tokens."""
        kv = self._empty(len(self.tokens))
        for document in self.documents:
            tokens = [self.tokens[position] for position in document]
            kv[:, :, document], _ = self._append(self.tokens[:lead], self.full[:, :, :lead], tokens)
        return kv

    @property
    def reordered(self):
        return self._reversed_prefill[0]

    @cached_property
    def _reversed_prefill(self):
        """The KV and the mean attention, [from, to], of a prefill with the documents in reversed
        order. Attention is normalized over the documents. Both are indexed by the positions that
        the tokens have now."""
        order, end = [], 0
        for place, document in zip(self.documents, reversed(self.documents), strict=True):
            order += [*range(end, place.start), *document]
            end = place.stop
        means, inside = [], set(self.inside)
        outside = torch.tensor([position not in inside for position in order])
        kv, _ = self._append(
            [], self._empty(0), [self.tokens[position] for position in order],
            lambda _, logits: means.append(logits.masked_fill(outside, -1e30).softmax(-1).mean(0)),
        )  # fmt: skip
        then = torch.tensor(order).argsort()
        return kv[:, :, then], torch.stack(means).mean(0)[then][:, then]

    def _choose(self, method, question, block_tokens):
        def first(count):
            return [position for each in self.moved for position in each[: count(each.start)]]

        share = round(len(self.inside) * (self.query_percent if method == "query" else 15) / 100)
        return {
            "none": list,
            "kvlink": list,
            "epic": lambda: first(lambda _: 16),
            "mpic": lambda: first(lambda _: 32),
            "mepic": lambda: first(lambda begin: block_tokens - begin % block_tokens),
            "query": lambda: best(self._question_attention(question), self.candidates, share),
            "cacheblend": lambda: best(self._deviation(), self.candidates, share),
            "cacheclip": lambda: self._cacheclip(question),
            "cachecraft": self._cachecraft,
        }[method]()

    def _question_attention(self, question):
        scores = torch.zeros(len(self.tokens))

        def add(_, logits):
            scores[self.inside] += logits[:, :, self.inside].softmax(-1).sum((0, 1))

        self._append(self.tokens, self._repair("behind_lead", []), question[:-1], add)
        return scores

    def _deviation(self):
        return (self.behind_lead[1, 1] - self.full[1, 1]).square().sum((1, 2))

    def _cacheclip(self, question):
        scores = torch.zeros(len(self.tokens))

        def keep(_, logits):  # the last layer writes last
            scores[:] = logits.softmax(-1).sum((0, 1))[: len(scores)]

        self._append(self.tokens, self.full, question[:-1], keep)
        windows = [
            document[offset : offset + WINDOW_TOKENS]
            for document in self.moved
            for offset in range(0, len(document), WINDOW_TOKENS)
        ]
        means = {window: scores[list(window)].mean() for window in windows}
        count = math.ceil(round(0.20 * len(self.inside)) / WINDOW_TOKENS)
        return itertools.chain(*best(means, windows, count))

    def _cachecraft(self):
        attention, then, now = self._reversed_prefill[1], self.documents[::-1], self.documents

        def total(from_, to):
            return float(attention[from_.start : from_.stop, to.start : to.stop].sum())

        for document in now:
            old, new = then[: then.index(document)], now[: now.index(document)]
            inter = {other: total(document, other) for other in old}
            a = sum(inter[other] / (len(document) * len(other)) for other in old)
            b = total(document, document) / len(document) ** 2
            cci = 1 / (1 + math.exp(-a / b))
            common = [other for other in old if other in new]
            beta = sum(map(inter.get, common)) / sum(inter.values()) if old else float(not new)
            swapped = [new.index(x) > new.index(y) for x, y in itertools.combinations(common, 2)]
            gamma = statistics.fmean(swapped) if swapped else 0
            cfo = 0.4 * cci * (1 - beta * (1 - gamma))
            scores = attention[:, list(itertools.chain(*old))].sum(1)
            yield from best(scores, document, math.ceil(cfo * len(document)))


def _measure(model, tokenizer, seed):
    """A row of the file for each question of a world, and the methods whose answer is right."""
    from terrace.evaluation.rag_questions import layout, world

    made, context = world(seed), None
    for number, question in enumerate(made.questions):
        tokens, ranges = layout(tokenizer, made.documents, question)
        end = ranges[-1][1]
        context = context or Context(model, tokens[:end], ranges, RESULTS_QUERY_PERCENT)
        label = tokenizer.encode(question.label, add_special_tokens=False)[0]
        row = {"seed": seed, "question": number, "token": label}
        row |= {"log_probability": {}, "repaired": {}}
        right = []
        for method in ("full", *METHODS):
            got, repaired = context.answer(tokens[end:], method)
            if method == "full" and number == 0:
                want = model(torch.tensor([tokens]), logits_to_keep=1).logits[0, 0].log_softmax(-1)
                torch.testing.assert_close(got, want, atol=1e-3, rtol=0)
            row["log_probability"][method] = round(float(got[label]), 4)
            row["repaired"][method] = len(repaired)
            if got.argmax() == label:
                right.append(method)
        yield row, right


@torch.inference_mode()
def main():
    from transformers import AutoModelForCausalLM, AutoTokenizer

    root = pathlib.Path(__file__).parents[2]
    os.environ.setdefault("TERRACE_LIBRARY", str(root / "build/release/libterrace.so"))
    sys.path.insert(0, str(root / "python"))
    model = AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32)
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    results = [result for seed in SEEDS for result in _measure(model, tokenizer, seed)]
    RESULTS.write_text("[\n" + ",\n".join(json.dumps(row) for row, _ in results) + "\n]\n")
    print("method      right  repaired  mean absolute difference from none, from full")
    for method in ("full", *METHODS):
        values = [row["log_probability"] for row, _ in results]
        none, full = (
            statistics.fmean(abs(value[method] - value[other]) for value in values)
            for other in ("none", "full")
        )
        right = sum(method in methods for _, methods in results)
        repaired = statistics.fmean(row["repaired"][method] for row, _ in results)
        print(f"{method:10}  {right:2}/{len(results)}  {repaired:8.1f}  {none:.3f}  {full:.3f}")


if __name__ == "__main__":
    main()
