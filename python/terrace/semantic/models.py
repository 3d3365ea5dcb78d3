"""Finds and runs the semantic cache's small models. No request waits for a download."""

from __future__ import annotations

import importlib
import json
import logging
import math
import os
import pathlib
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Generic, TypeVar

# The packages of the extra "semantic". On PyPI the name terrace belongs to another project.
INSTALL = "pip install huggingface_hub numpy onnxruntime 'tokenizers<1' onnx safetensors py3langid"
# The files that a model can have, the weights first.
ONNX = (("onnx/model.onnx", "tokenizer.json"), ("model.onnx", "tokenizer.json"))
SAFETENSORS = ("model.safetensors", "tokenizer.json", "config.json")
_RETRY_SECONDS = 60.0
_SAME_WORDS = "answers must have the same words to agree"

_Model = TypeVar("_Model")
_log = logging.getLogger("terrace.semantic")


class OnnxModel:
    """A transformer on the CPU, with its tokenizer. Thread-safe. `model` is a folder or a name on
    the Hugging Face hub, and has the files of one of `layouts`. ImportError: a package is missing.
    OSError: the model cannot be found."""

    def __init__(
        self,
        model: str,
        layouts: Sequence[Sequence[str]] = (*ONNX, SAFETENSORS),
        threads: int = 1,
    ) -> None:
        self._numpy, runtime, tokenizers = map(package, ("numpy", "onnxruntime", "tokenizers"))
        if not tokenizers.__version__.startswith("0."):
            raise ImportError(
                f"the semantic cache's models need tokenizers below 1.0, and find "
                f"{tokenizers.__version__}: {INSTALL}"
            )
        self.files = _files_of(model, layouts)
        weights, vocabulary, *config = self.files
        self.config = json.loads(config[0].read_bytes()) if config else {}
        self.tokenizer = tokenizers.Tokenizer.from_file(str(vocabulary))
        self.tokenizer.no_padding()
        graph: str | bytes = str(weights)
        self._words = None
        if config:
            package("onnx")
            from terrace.semantic.encoder_graph import graph_of

            tensors = package("safetensors.numpy").load_file(weights)
            graph, self._words = graph_of(self.config, tensors)
        options = runtime.SessionOptions()
        options.intra_op_num_threads = threads
        options.inter_op_num_threads = 1
        self._session = runtime.InferenceSession(graph, options, ["CPUExecutionProvider"])
        self._session._model_bytes = None  # a second copy of the weights, for other providers
        self._inputs = [input_.name for input_ in self._session.get_inputs()]

    def run(self, tokens: Sequence[Sequence[int]]) -> tuple[Any, Any]:
        """The model's first output for the padded texts, and the mask of their tokens."""
        numpy = self._numpy
        ids = numpy.zeros((len(tokens), max(map(len, tokens))), numpy.int64)
        mask = numpy.zeros_like(ids)
        for row, text in enumerate(tokens):
            ids[row, : len(text)] = text
            mask[row, : len(text)] = 1
        known = {"input_ids": ids, "attention_mask": mask, "token_type_ids": numpy.zeros_like(ids)}
        known["words"] = self._words
        return self._session.run(None, {name: known[name] for name in self._inputs})[0], mask


class Preloaded(Generic[_Model]):
    """A default model, which a thread loads once for the process. After a failure, the first use a
    minute later starts another attempt. Thread-safe."""

    def __init__(self, name: str, load: Callable[[str], _Model], loss: str = _SAME_WORDS) -> None:
        self._name, self._load, self._loss = name, load, loss
        self._model: _Model | None = None
        self._missing: ImportError | None = None
        self._warned = False
        self._forget_thread()
        os.register_at_fork(after_in_child=self._forget_thread)

    def _forget_thread(self) -> None:
        """Runs again in a forked child, which does not have it."""
        self._lock = threading.Lock()
        self._first_call, self._next_attempt = math.inf, -math.inf

    def get(self, wait: float | None = 0) -> _Model | None:
        """Waits until `wait` seconds after the first call; None: until the attempt ends. Returns
        None if the model is not there by then. ImportError: a package is missing."""
        if self._model is None:
            with self._lock:
                now = time.monotonic()
                self._first_call = min(self._first_call, now)
                if now >= self._next_attempt:
                    self._next_attempt = math.inf
                    self._thread = threading.Thread(
                        target=self._attempt, name="terrace-model", daemon=True
                    )
                    self._thread.start()
            self._thread.join(None if wait is None else max(self._first_call + wait - now, 0))
        if self._missing:
            raise self._missing.with_traceback(None)
        return self._model

    def or_warn(self, wait: float) -> _Model | None:
        """As get(), for a caller that can do without the model. The log says so once."""
        try:
            model, why = self.get(wait), "it is not loaded yet"
        except ImportError as error:
            model, why = None, str(error)
        if model is None and not self._warned:
            self._warned = True
            _log.warning("%s, without %s: %s", self._loss, self._name, why)
        return model

    def is_on_disk(self) -> bool:
        """Whether an earlier run has downloaded the model. ImportError: a package is missing."""
        find = package("huggingface_hub").try_to_load_from_cache
        return any(isinstance(find(self._name, f), str) for f in (ONNX[0][0], SAFETENSORS[0]))

    def _attempt(self) -> None:
        try:
            self._model = self._load(self._name)
        except ImportError as error:
            self._missing = error
        except Exception as error:  # also those of ONNX Runtime, for a damaged file
            _log.warning(
                "the semantic cache cannot load %s, and tries again later: %s", self._name, error
            )
            self._next_attempt = time.monotonic() + _RETRY_SECONDS


def package(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError as error:
        raise ImportError(
            f"the semantic cache's models need the package {name.split('.', maxsplit=1)[0]}: "
            f"{INSTALL}"
        ) from error


def _files_of(model: str, layouts: Sequence[Sequence[str]]) -> list[pathlib.Path]:
    wanted = ", or ".join(" and ".join(layout) for layout in layouts)
    folder = pathlib.Path(model)
    if folder.is_dir():
        # If a folder has both ONNX files, the one at its top counts.
        for layout in sorted(layouts, key=lambda layout: layout != ONNX[1]):
            if all((folder / name).is_file() for name in layout):
                return [folder / name for name in layout]
        raise FileNotFoundError(f"the folder {model} must have {wanted}")
    hub, cause = package("huggingface_hub"), None
    # A copy on disk needs no network, and keeps the identity when the hub's changes.
    for local in (True, False):
        for layout in layouts:
            try:
                paths = [hub.hf_hub_download(model, f, local_files_only=local) for f in layout]
                return [pathlib.Path(path) for path in paths]
            except Exception as error:  # the hub's client and its HTTP library have many kinds
                cause = error
    raise OSError(
        f"the model {model!r} is no folder, and the Hugging Face hub did not give its {wanted}: "
        f"{cause}"
    ) from cause
