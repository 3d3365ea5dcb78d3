"""Computes the KV of a draft model in a side pass, as vLLM's speculators do in a prefill."""

from __future__ import annotations

import contextlib
from typing import Any

import torch

from terrace.engines.vllm_internals.identity import lookahead_tokens
from terrace.engines.vllm_internals.worker import Worker

_METHODS = ("eagle", "eagle3", "mtp", "draft_model")


def is_known(worker: Worker) -> bool:
    """Whether Draft can run the worker's draft model."""
    return (
        worker.config.speculative_config.method in _METHODS
        and lookahead_tokens(worker.config) <= 1
        and not hasattr(worker.models[0], "get_mtp_target_hidden_states")
    )


class Draft:
    def __init__(self, worker: Worker) -> None:
        self._model = worker.models[1]
        self._stands_alone = worker.config.speculative_config.method == "draft_model"
        self._context = getattr(worker.runner, "draft_context", contextlib.nullcontext)

    def run(
        self, ids: torch.Tensor, next_ids: torch.Tensor, positions: torch.Tensor, output: Any
    ) -> None:
        """`output`: of the target model for these positions."""
        with self._context():
            if self._stands_alone:
                self._model(input_ids=ids, positions=positions)
                return
            if isinstance(output, tuple):  # with the states of some inner layers
                hidden = self._model.combine_hidden_states(torch.cat(output[1], -1))
            else:
                hidden = output.clone()  # the draft model may change its input
            self._model(
                input_ids=next_ids, positions=positions, hidden_states=hidden, inputs_embeds=None
            )
