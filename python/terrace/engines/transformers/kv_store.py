"""Caches for model.generate(), whose KV the nodes keep."""

from __future__ import annotations

import contextlib
import functools
import secrets
from collections.abc import Iterator
from typing import Any

import torch

import terrace
from terrace.engines.core.options import read_options
from terrace.engines.transformers.checks import check_positions, checked_decoder, checked_tokens
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.importance.cache import AttentionSwitch, budget_cache, press_cache
from terrace.engines.transformers.importance.catalog import method_of
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.method import Method
from terrace.engines.transformers.importance.scores import Given
from terrace.engines.transformers.importance.tables import Tables
from terrace.engines.transformers.layout import NO_TOKEN
from terrace.engines.transformers.plan import Tokens
from terrace.engines.transformers.prefixes import Prefixes
from terrace.engines.transformers.turns import Named, TurnName, Turns, unstored
from terrace.engines.transformers.weights import UnsupportedModel, Weights

CONTEXT_TOKENS_MIN = 128  # a shorter context stays exact: the methods keep up to 68 tokens anyway
REPORT_TOKENS_MAX = 256


class KvStore:
    """One thread at a time. Close it, or the last KV may not reach the nodes."""

    def __init__(self, model: Any, tokenizer: Any = None, **options: Any) -> None:
        """`model` is any model of transformers that generates text, with or without adapters. Only
        the methods that add text need `tokenizer`. `options` are those of every engine's store,
        such as `endpoints`.

        Reads all weights once. UnsupportedModel: a restored cache does not give the model's own
        logits. ValueError: a wrong option. terrace.Error: a node refuses the token. Any other
        trouble of the cache causes misses, and a warning in the log."""
        store_options = read_options(options)
        self._weights, self._tokenizer = Weights(model), tokenizer
        with self._plain_modes():
            self._checked_decoder = None if Decoder.refusal(model) else checked_decoder(model)
            self.prefixes = Prefixes(self._weights, store_options)
        ranked = self.prefixes.opened("stored tables for token selection", lambda: self.ranked)
        self._tables = Tables(ranked, store_options)
        self._switch = AttentionSwitch(model) if self._checked_decoder else None

    @property
    def _decoder(self) -> Decoder:
        """Token selection computes the model's layers itself, so it serves fewer models."""
        if self._checked_decoder is None:
            reason = Decoder.refusal(model := self._weights.model)
            raise UnsupportedModel(model, f"it has only the exact cache, as {reason}")
        return self._checked_decoder

    @functools.cached_property
    def ranked(self) -> terrace.RankedStore:
        """The tables of token selection. terrace.Error: the nodes do not open their namespace."""
        return self.prefixes.ranked()

    @functools.cached_property
    def _turns(self) -> Turns | None:
        return self.prefixes.opened("stored turns", self.prefixes.turns)

    def cache(
        self,
        ids: Any,
        method: Method | str | Any = None,
        budget: float | None = None,
        *,
        context: int | None = None,
        attention_mask: Any = None,
    ) -> Any:
        """`past_key_values` for one generate() with the prompt `ids`: a list, or a tensor with a
        row for each sequence. `attention_mask` marks their padding, which must be on the left. The
        cache has the first `context` tokens; by default all but the last. It ends before the first
        image. What no node has is computed now, and stored in the background. `loaded_tokens` of
        the result came from the nodes, in all rows together.

        Without a method the KV is exact. With one, the cache holds the share `budget` of it, above
        0 and up to 1. `method` is a Method, a name such as "kvzip", or a press of kvpress, which
        takes no budget. Such a cache takes one sequence, so no beams.

        ValueError: a wrong argument. RuntimeError: the weights have changed, or a press is active.
        UnsupportedModel: the model has no token selection, or its KV depends on the padding."""
        prompts = self._rows("the prompt", ids, attention_mask)
        tokens = prompts[0]
        context = len(tokens) - 1 if context is None else context
        if not 0 <= context < len(tokens):
            raise ValueError(
                f"context is {context}; it must be 0 to {len(tokens) - 1}, because generate() "
                "needs at least the last token of the prompt"
            )
        if isinstance(method, str):
            method = method_of(method)
        if not isinstance(method, Method):
            if method is not None and not hasattr(method, "forward_hook"):
                raise ValueError(f"method is {method!r}; it must be a Method, a name or a press")
            if budget is not None:
                raise ValueError('a budget needs a Method, or its name, such as "kvzip"')
        elif not isinstance(budget, (int, float)) or not 0 < budget <= 1:
            raise ValueError(
                f"budget is {budget!r}; it must be above 0 and at most 1, such as 0.25"
            )
        if method is not None and (len(prompts) > 1 or NO_TOKEN in tokens):
            raise ValueError("a method needs the token ids of one sequence, without padding")
        decoder = None if method is None else self._decoder
        with self._computing():
            if decoder is None or context < CONTEXT_TOKENS_MIN:
                return self.prefixes.cache(prompts, context)
            assert self._switch is not None
            self._switch.install()
            of = Context(decoder, self._tokenizer, tokens[:context])
            if budget is None:
                return press_cache(self._tables, of, method)
            return budget_cache(self._tables, of, method, budget)

    def save_turn(self, ids: Any) -> TurnName:
        """Stores the KV of a dialogue up to the end of an answer, such as the result of generate().
        `StoredKv(*name)` is the `kv` for SemanticCache.store(). Computes what no node has, and
        raises as cache() does."""
        tokens = self._tokens("the dialogue", ids)
        if self.prefixes.conditions.text_tokens(tokens) < len(tokens):
            raise ValueError("the dialogue has an image, a video or a sound; a turn must be text")
        with self._computing():
            self.prefixes.cache([tokens], len(tokens), whole=True)
        return self._turns.name(tokens) if self._turns else unstored(tokens)

    def resume(self, name: Named | None, following: Any) -> tuple[torch.Tensor, Any] | None:
        """The prompt and `past_key_values` for a generate() that continues a saved dialogue with
        the token ids `following`. `name` is from save_turn(), or the `kv` of a semantic hit. The
        prompt has the saved wording, so it is approximate for a question in other words.

        None: there is no name, it is of another model, or the nodes have lost the dialogue. Raises
        as cache() does."""
        more = self._tokens("what follows", following)
        if name is None or not self._turns or (saved := self._turns.tokens(name)) is None:
            return None
        tokens = self._tokens("the dialogue", [*saved, *more])
        with self._computing():
            cache = self.prefixes.cache([tokens], len(saved), whole=True)
        return torch.tensor([tokens], device=self._weights.device), cache

    def report(self, context: Any, following: Any) -> None:
        """Adds to the context's profile how much attention the tokens `following`, such as a
        question and its answer, pay to each of its tokens. Computes the context, and blocks until
        the nodes have the report. terrace.Error: they do not take it."""
        of = Context(self._decoder, self._tokenizer, self._tokens("the context", context))
        more = self._tokens("what follows", following)
        if len(more) > REPORT_TOKENS_MAX:
            raise ValueError(f"{len(more)} tokens follow; report at most {REPORT_TOKENS_MAX}")
        with self._computing():
            scores = of.observe(more, lambda _, attention: attention.amax((1, 2))).flatten(0, 1)
        self.ranked.report(of.digest, secrets.randbits(64), len(scores), scores.cpu().contiguous())

    def reported(self, context: Any, merge: str = "max") -> Given:
        """A score for Method(): the "max" or the "sum" of all engines' reports so far.
        terrace.Error NOT_FOUND: there is none."""
        if merge not in ("max", "sum"):
            raise ValueError(f'merge is {merge!r}; it must be "max" or "sum"')
        of = Context(self._decoder, self._tokenizer, self._tokens("the context", context))
        profile: terrace.Profile = self.ranked.profile(of.digest)
        scores = torch.frombuffer(getattr(profile, merge), dtype=torch.float32)
        return Given(scores.view(of.shape))

    @contextlib.contextmanager
    def _computing(self) -> Iterator[None]:
        if self._weights.changed:
            raise RuntimeError("the weights have changed or moved; make a new KvStore")
        hooks = (h for each in self._weights.model.modules() for h in each._forward_hooks.values())
        if any(hasattr(getattr(hook, "__self__", None), "compress") for hook in hooks):
            raise RuntimeError(
                "a press of kvpress is active; call cache() before `with press(model)`"
            )
        with self._plain_modes():
            yield

    @contextlib.contextmanager
    def _plain_modes(self) -> Iterator[None]:
        """Other engines get what the store computes, so autocast and dropout must not apply."""
        training = [each for each in self._weights.model.modules() if each.training]
        try:
            for each in training:
                each.training = False
            with torch.no_grad(), torch.autocast(self._weights.device.type, enabled=False):
                yield
        finally:
            for each in training:
                each.training = True

    def _tokens(self, name: str, ids: Any) -> Tokens:
        rows = self._rows(name, ids)
        if len(rows) > 1:
            raise ValueError(f"{name} must be the token ids of one sequence, not of {len(rows)}")
        return rows[0]

    def _rows(self, name: str, ids: Any, mask: Any = None) -> list[Tokens]:
        """With NO_TOKEN in place of their padding."""
        try:
            batch = torch.atleast_2d(torch.as_tensor(ids))
            first, *others = (checked_tokens(self._weights, name, row) for row in batch.tolist())
        except (TypeError, ValueError, RuntimeError) as error:
            raise ValueError(
                f"{name} must be the token ids of one sequence, or of equally long ones: {error}"
            ) from error
        check_positions(self._weights, len(first))
        if mask is None:
            return [first, *others]
        seen = torch.atleast_2d(torch.as_tensor(mask, device=batch.device)).bool()
        if seen.shape != batch.shape or not seen[:, -1].all() or (seen[:, :-1] > seen[:, 1:]).any():
            raise ValueError(
                f"attention_mask must have the shape of {name}, {list(batch.shape)}, and its zeros "
                'must be on the left; tokenize with padding_side="left"'
            )
        return [tuple(row) for row in batch.long().where(seen, NO_TOKEN).tolist()]

    def flush(self) -> None:
        """Waits until the saves so far have ended. Until then their KV may be a miss, and a method
        that decodes from the nodes holds all of it."""
        self._tables.flush()
        self.prefixes.flush()

    def close(self) -> None:
        """Waits as flush() does, and disconnects. Caches with a method end here. Idempotent."""
        if self._switch is not None:
            self._switch.remove()
        try:
            self._tables.close()
        finally:
            self.prefixes.close()

    def __enter__(self) -> KvStore:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
