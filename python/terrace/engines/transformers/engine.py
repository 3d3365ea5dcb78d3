"""A transformers model that answers questions from documents whose KV the nodes keep."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import torch

from terrace.engines.core.documents.dates import Dates
from terrace.engines.core.options import read_options
from terrace.engines.transformers.assembly import Assembly
from terrace.engines.transformers.cache import Cache, kv_of
from terrace.engines.transformers.checks import check_positions, checked_decoder, checked_tokens
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.images import ImageDecoder
from terrace.engines.transformers.methods.ape import Ape
from terrace.engines.transformers.plan import Method, Plan, Prefix, Tokens, end_of
from terrace.engines.transformers.small_store import EXACT_FIRST, SmallStore
from terrace.engines.transformers.store import PlainStore, Store
from terrace.engines.transformers.weights import UnsupportedModel
from terrace.forms import BITS
from terrace.forms.basis import Basis
from terrace.forms.versions import Version
from terrace.namespace import DURABILITIES

SEPARATOR = "\n\n"  # generate() ends each document with it
_MARK = "\0"  # stands for the user's message in a chat template
_APE = Ape()


@dataclass(frozen=True)
class Answer:
    text: str
    tokens: list[int]  # without the token that ended the answer
    loaded_tokens: int  # of the prompt
    computed_tokens: int


class Prefill:
    """A computed prompt. `logits` are those of the next token: float32, [vocabulary]."""

    def __init__(self, decoder: Decoder, cache: Cache, plan: Plan, assembly: Assembly) -> None:
        self._decoder, self._cache = decoder, cache
        self.loaded_tokens = assembly.loaded_tokens
        self.computed_tokens = assembly.computed_tokens + len(plan.tokens)
        self._compute(plan.tokens, plan.positions)

    @property
    def full(self) -> bool:
        """Whether the sequence has reached the model's last position."""
        return bool(self._cache.position == self._decoder.config.max_position_embeddings)

    def append(self, tokens: Sequence[int]) -> None:
        """Continues the sequence with these tokens, and updates `logits`."""
        checked = checked_tokens(self._decoder, "the continuation", tokens)
        check_positions(self._decoder, self._cache.position + len(checked))
        self._compute(checked)

    def _compute(self, tokens: Tokens, positions: Sequence[int] | None = None) -> None:
        with torch.inference_mode():
            logits = self._decoder.logits(self._cache.append(tokens, positions=positions))
        self.logits = logits.clone()  # a sampler may change them, outside of inference mode


class DocumentModel:
    """One thread at a time. Close it, or the last documents may not reach the nodes."""

    def __init__(
        self,
        model: Any,
        tokenizer: Any = None,
        *,
        document_model: Any = None,
        form: str = "plain",
        basis_version: int | None = None,
        **options: Any,
    ) -> None:
        """`model` is from AutoModelForCausalLM, or is like LLaVA. Only generate() and encode() need
        `tokenizer`. `document_model` computes all stored KV in place of `model`, as in KV Fusion.
        `options` are those of every engine's store, such as `endpoints`.

        form="small" stores KV five times smaller, and loads it approximately. It needs a basis from
        calibrate(): the newest one that the nodes have at its first use, or `basis_version`.

        Reads all weights once. Raises UnsupportedModel, ValueError for a wrong option, and
        terrace.Error if a node refuses the token. Any other trouble of the cache causes misses, and
        a warning in the log."""
        store_options = read_options(options, also=["document_model", "form", "basis_version"])
        if form not in ("plain", "small"):
            raise ValueError(f'form is {form!r}; it must be "plain" or "small"')
        if basis_version is not None and not (
            form == "small" and type(basis_version) is int and basis_version >= 1
        ):
            raise ValueError(
                f'basis_version is {basis_version!r}; it must be at least 1, and needs form="small"'
            )
        self._tokenizer = tokenizer
        self._dates = None if tokenizer is None else Dates(tokenizer)
        kind = Decoder if ImageDecoder.language_model(model) is None else ImageDecoder
        self._reader = self._writer = checked_decoder(model, kind)
        if document_model is not None:
            self._writer = checked_decoder(document_model)
            has, needs = (f"{each.shape} on {each.device}" for each in (self._writer, self._reader))
            if has != needs:
                raise UnsupportedModel(document_model, f"it has {has}; the model needs {needs}")
        self.store: Store = (
            SmallStore(self._writer, store_options, basis_version)
            if form == "small"
            else PlainStore(self._writer, store_options)
        )

    def generate(
        self,
        system: str,
        documents: Sequence[str | Tokens],
        question: str,
        method: Method = _APE,
        *,
        max_new_tokens: int = 64,
    ) -> Answer:
        """The greedy answer. Raises as prefill() does."""
        if max_new_tokens < 1:
            raise ValueError(f"max_new_tokens is {max_new_tokens}; it must be at least 1")
        prefill = self.prefill(*self.encode(system, documents, question), method)
        ends = self._reader.model.generation_config.eos_token_id
        ends = {self._tokenizer.eos_token_id, *(ends if isinstance(ends, list) else [ends])}
        tokens = []
        while (token := int(prefill.logits.argmax())) not in ends:
            tokens.append(token)
            if len(tokens) == max_new_tokens or prefill.full:
                break
            prefill.append([token])
        text = self._tokenizer.decode(tokens, skip_special_tokens=True)
        return Answer(text, tokens, prefill.loaded_tokens, prefill.computed_tokens)

    def encode(
        self, system: str, documents: Sequence[str | Tokens], question: str
    ) -> tuple[Tokens, list[Tokens], Tokens]:
        """The arguments of prefill() for a chat, in which the user's message has the documents and
        the question. Each is encoded alone, so its tokens do not depend on its place."""
        tokenizer = self._tokenizer
        if getattr(tokenizer, "chat_template", None) is None:
            raise ValueError("text needs a tokenizer with a chat template; or use prefill()")
        if isinstance(documents, str):
            raise ValueError("documents is one text; it must be a list of texts")

        def encode(text: str) -> Tokens:
            return tuple(tokenizer.encode(text, add_special_tokens=False))

        chat = [{"role": "system", "content": system}] if system else []
        chat.append({"role": "user", "content": _MARK})
        template = tokenizer.apply_chat_template(chat, tokenize=False, add_generation_prompt=True)
        prefix, end = template.rsplit(_MARK, 1)
        separator = encode(SEPARATOR)
        encoded = [
            encode(each) + separator if isinstance(each, str) else each for each in documents
        ]
        return encode(prefix), encoded, encode(question + end)

    def image(self, pixel_values: torch.Tensor, **inputs: Any) -> Tokens:
        """An image as a document for generate() or prefill(). Its KV is stored by its pixels. The
        arguments are the processor's results for this one image, such as `image_sizes`.

        Runs the vision encoder; keep the result to use the image again. ValueError: not one image.
        UnsupportedModel: the model does not treat images as LLaVA does. RuntimeError: the weights
        have changed."""
        if not isinstance(self._reader, ImageDecoder) or self._writer is not self._reader:
            raise UnsupportedModel(
                self._reader.model, "images need a model like LLaVA, and no document_model"
            )
        self._check_weights()
        return self._reader.image(pixel_values, **inputs)

    def prefill(
        self,
        prefix: Sequence[int],
        documents: Sequence[Sequence[int]],
        question: Sequence[int],
        method: Method = _APE,
    ) -> Prefill:
        """Loads the documents, computes and stores the missing ones, and computes the question.
        Only `prefix` may be empty. ValueError: a wrong token, or more positions than the model has.
        RuntimeError: the weights have changed."""
        reader = self._reader
        self._check_weights()
        if isinstance(reader, ImageDecoder):
            reader.check_placeholders(itertools.chain(prefix, *documents, question))
        lead = Prefix(checked_tokens(reader, "the prefix", prefix) if len(prefix) else ())
        lead.shared = self._dates.undated(lead) if self._dates else len(lead)
        plan = method.plan(
            lead,
            [checked_tokens(reader, f"document {i}", each) for i, each in enumerate(documents)],
            checked_tokens(reader, "the question", question),
        )
        position = end_of(plan.context)
        end = plan.positions[-1] + 1 if plan.positions else position + len(plan.tokens)
        check_positions(reader, end)
        assembly = Assembly(self._writer, self.store)
        with torch.inference_mode():
            cache = Cache(reader, assembly.parts(plan.context), position, plan.attention)
        return Prefill(reader, cache, plan, assembly)

    def calibrate(
        self,
        samples: Iterable[Sequence[int]],
        *,
        update: bool = False,
        bits: float | None = None,
        durability: str | None = None,
        keep: int = 2,
    ) -> Version:
        """Makes the next version of the small form's basis from the token ids of typical texts,
        stores it pinned, and uses it from now on. update: it starts from the newest version, and
        keeps its bits by default. `durability`: by default "nvme" if the node has that tier. Then
        it erases all but the newest `keep` versions.

        ValueError: a wrong argument, or too few tokens. terrace.Error: the nodes do not store the
        basis, or have none to update."""
        store = self.store
        if not isinstance(store, SmallStore):
            raise ValueError('calibrate() needs a DocumentModel with form="small"')
        if keep < 1 or durability not in (None, *DURABILITIES):
            raise ValueError(
                f"keep is {keep} and durability {durability!r}; they must be at least 1, and None "
                f"or one of {', '.join(DURABILITIES)}"
            )
        self._check_weights()
        if update:
            basis = store.versions.load().basis.updated(self._kv_of(samples), bits)
        else:
            store.versions.numbers()  # raises before the long computation if no node answers
            basis = Basis.fit(
                self._kv_of(samples), self._writer.shape, BITS if bits is None else bits
            )
        store.version = store.versions.add(basis, durability)
        store.versions.keep(keep)
        return store.version

    def _kv_of(self, samples: Iterable[Sequence[int]]) -> Iterator[torch.Tensor]:
        """Without the first tokens: their KV is unlike the rest, and is stored exactly."""
        for i, sample in enumerate(samples):
            tokens = checked_tokens(self._writer, f"sample {i}", sample)
            check_positions(self._writer, len(tokens))
            yield kv_of(self._writer, tokens)[:, :, EXACT_FIRST:]

    def _check_weights(self) -> None:
        if self._writer.changed:
            raise RuntimeError("the weights have changed or moved; make a new DocumentModel")

    def flush(self) -> None:
        """Waits until the saves so far have ended. Until then their documents may be misses."""
        self.store.flush()

    def close(self) -> None:
        """Waits as flush() does, and disconnects. Idempotent."""
        self.store.close()

    def __enter__(self) -> DocumentModel:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
