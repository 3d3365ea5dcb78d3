"""Read-only access to the engine that attaches an adapter."""

from __future__ import annotations

import inspect
from typing import Any

from terrace.engines.core.callers import find_in_callers


class RunningEngine:
    """Create it while SGLang attaches an adapter. Without a scheduler, it has no models."""

    def __init__(self) -> None:
        self.scheduler = find_in_callers("self", "tp_worker", "process_batch_result")

    def models(self) -> list[Any]:
        """The model and its draft model. An update can replace these objects."""
        model, draft = (getattr(runner, "model", None) for runner in self._runners())
        if model is None:
            return []
        return [model] if draft in (None, model) else [model, draft]

    def steps(self) -> int:
        """How many forward passes have begun."""
        return 0 if self.scheduler is None else int(self.scheduler.forward_ct)

    def is_starting(self) -> bool:
        """Whether this thread is in the scheduler's constructor, which has loaded the weights."""
        frame = inspect.currentframe()
        while frame is not None:
            if frame.f_code.co_name == "__init__" and frame.f_locals.get("self") is self.scheduler:
                return True
            frame = frame.f_back
        return self.scheduler is None

    def has_empty_cache(self, host_pool: Any) -> bool:
        """Only for the scheduler's thread, after the start."""
        if host_pool is not None and host_pool.available_size() < host_pool.size:
            return False
        return not any(self.scheduler.tree_cache.total_size())

    def has_released_weights(self) -> bool:
        """Their memory is then unmapped, so a read would end the process."""
        updater = getattr(self.scheduler, "weight_updater", None)
        return "weights" in getattr(updater, "offload_tags", ())

    def has_state_layers(self) -> bool:
        pools = (getattr(runner, "req_to_token_pool", None) for runner in self._runners())
        return any(getattr(pool, "mamba_pool", None) is not None for pool in pools)

    def model_setting(self, name: str) -> Any:
        """A field of the model's config.json, or None."""
        config = getattr(self.scheduler, "model_config", None)
        return getattr(getattr(config, "hf_text_config", None), name, None)

    def _runners(self) -> list[Any]:
        worker = getattr(self.scheduler, "tp_worker", None)
        return [getattr(worker, "model_runner", None), self._draft_runner()]

    def _draft_runner(self) -> Any:
        speculation = getattr(self.scheduler, "spec_worker", None)  # since 1.0.2
        if list_runners := getattr(speculation, "draft_model_runners", None):
            return next(iter(list_runners()), None)
        speculation = getattr(self.scheduler, "draft_worker", None)
        worker = getattr(speculation, "draft_worker", speculation)
        return getattr(worker, "draft_runner", None) or getattr(worker, "model_runner", None)


def find_controller() -> Any:
    """HiCache's controller, while it attaches a backend. None: it is not among the callers."""
    return find_in_callers("self", "storage_stop_event", "write_policy")
