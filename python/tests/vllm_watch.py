"""Watches what the connector does to the model of an engine in this process."""

import contextlib
import traceback
from unittest import mock

import torch


def _bytes(tensor):
    return tensor.detach().cpu().flatten().contiguous().view(torch.uint8).numpy().tobytes()


def tensors_of(model):
    """By name: the address, the type and the bytes of each tensor, without the KV cache."""
    return {
        f"{path}.{name}": (each.data_ptr(), each.dtype, _bytes(each))
        for path, module in model.named_modules()
        for name, each in (vars(module) | module._parameters | module._buffers).items()
        if torch.is_tensor(each) and each.numel() and name != "kv_cache"
    }


class ModelWatch:
    def start(self, model):
        self.model, self._before, self.calls_by_connector = model, tensors_of(model), 0
        assert self._before
        forward = model.forward

        def counting(*given, **named):
            callers = (frame.f_globals["__name__"] for frame, _ in traceback.walk_stack(None))
            self.calls_by_connector += any(name.startswith("terrace.") for name in callers)
            return forward(*given, **named)

        model.forward = counting

    def changed_tensors(self):
        now = tensors_of(self.model)
        return [name for name, each in self._before.items() if now.get(name) != each]


@contextlib.contextmanager
def watched_model():
    """Around the start of an engine. The watch begins before the connector sees the model."""
    from terrace.engines.core.callers import find_in_callers
    from terrace.engines.vllm.connector import TerraceConnector

    watch, register = ModelWatch(), TerraceConnector.register_kv_caches

    def after_start(*given, **named):
        watch.start(find_in_callers("self", "model_runner", "get_model").get_model())
        register(*given, **named)

    with mock.patch.object(TerraceConnector, "register_kv_caches", after_start):
        yield watch
