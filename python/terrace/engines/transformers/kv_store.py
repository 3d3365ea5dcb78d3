"""Caches for model.generate(), whose KV the nodes keep."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Iterator
from typing import Any

import torch

import terrace
from terrace.engines.options import read_options
from terrace.engines.transformers.checks import check_positions, checked_decoder, checked_tokens
from terrace.engines.transformers.importance.cache import AttentionSwitch, budget_cache, press_cache
from terrace.engines.transformers.importance.catalog import method_of
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.method import Method
from terrace.engines.transformers.importance.presses import is_pressed
from terrace.engines.transformers.importance.scores import Given
from terrace.engines.transformers.importance.tables import Tables
from terrace.engines.transformers.plan import Tokens
from terrace.engines.transformers.prefixes import Prefixes

CONTEXT_TOKENS_MIN = 128  # a shorter context stays exact: the methods keep up to 68 tokens anyway
REPORT_TOKENS_MAX = 256


class KvStore:
    """One thread at a time. Close it, or the last KV may not reach the nodes."""

    def __init__(self, model: Any, tokenizer: Any = None, **options: Any) -> None:
        """`model` is from AutoModelForCausalLM. Only the methods that add text need `tokenizer`.
        `options` are those of every engine's store, such as `endpoints`.

        Reads all weights once. Raises UnsupportedModel, ValueError for a wrong option, and
        terrace.Error if a node refuses the client. A node that does not answer is no error."""
        store_options = read_options(options)
        self._decoder, self._tokenizer = checked_decoder(model), tokenizer
        self.prefixes = Prefixes(self._decoder, store_options)
        self.ranked = self.prefixes.ranked()
        self._tables = Tables(self.ranked, store_options)
        self._switch = AttentionSwitch(model)

    def cache(
        self,
        ids: Any,
        method: Method | str | Any = None,
        budget: float | None = None,
        *,
        context: int | None = None,
    ) -> Any:
        """`past_key_values` for one generate() with the prompt `ids`: a list, or a tensor with one
        row. The cache has the first `context` tokens; by default all but the last. What no node has
        is computed now, and stored in the background. `loaded_tokens` of the result came from the
        nodes.

        Without a method the KV is exact. With one, the cache holds the share `budget` of it, above
        0 and up to 1. `method` is a Method, a name such as "kvzip", or a press of kvpress, which
        takes no budget. Such a cache takes one sequence, so no beams.

        ValueError: a wrong argument. RuntimeError: the weights have changed, or a press is
        active."""
        tokens = self._tokens("the prompt", ids)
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
        with self._computing():
            if method is None or context < CONTEXT_TOKENS_MIN:
                return self.prefixes.cache(tokens[:context])
            self._switch.install()
            of = Context(self._decoder, self._tokenizer, tokens[:context])
            if budget is None:
                return press_cache(self._tables, of, method)
            return budget_cache(self._tables, of, method, budget)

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
        """Other engines get what the store computes, so the caller's modes must not apply."""
        if self._decoder.changed:
            raise RuntimeError("the weights have changed or moved; make a new KvStore")
        if is_pressed(self._decoder):
            raise RuntimeError(
                "a press of kvpress is active; call cache() before `with press(model)`"
            )
        with torch.no_grad(), torch.autocast(self._decoder.device.type, enabled=False):
            yield

    def _tokens(self, name: str, ids: Any) -> Tokens:
        try:
            rows = torch.atleast_2d(torch.as_tensor(ids))
            (row,) = rows.tolist()
            tokens = checked_tokens(self._decoder, name, row)
        except (TypeError, ValueError, RuntimeError) as error:
            raise ValueError(f"{name} must be the token ids of one sequence: {error}") from error
        check_positions(self._decoder, len(tokens))
        return tokens

    def flush(self) -> None:
        """Waits until the saves so far have ended. Until then their KV may be a miss, and a method
        that decodes from the nodes holds all of it."""
        self._tables.flush()
        self.prefixes.flush()

    def close(self) -> None:
        """Waits as flush() does, and disconnects. Caches with a method end here. Idempotent."""
        self._switch.remove()
        try:
            self._tables.close()
        finally:
            self.prefixes.close()

    def __enter__(self) -> KvStore:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
