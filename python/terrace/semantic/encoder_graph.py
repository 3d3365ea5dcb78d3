"""Makes an ONNX graph of a BERT or DeBERTa model that has only safetensors weights.

The semantic cache thus needs no PyTorch. One call of ONNX Runtime also computes the whole model
without Python's lock, so that a comparison in the background does not hold up requests."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np
import onnx

Array = Any  # of numpy
_OPSET, _IR_VERSION = 17, 8
# Layers that run on integers, for speed. BERT has none, because its vectors are stored.
QUANTIZED = {"deberta-v2": ("value_proj", "intermediate.dense", "output.dense")}
_EXPECTED: dict[str, dict[str, object]] = {
    "bert": {"hidden_act": "gelu", "position_embedding_type": "absolute"},
    "deberta-v2": {
        "hidden_act": "gelu", "relative_attention": True, "position_biased_input": False,
        "share_att_key": True, "norm_rel_ebd": "layer_norm", "type_vocab_size": 0,
        "conv_kernel_size": 0,
    },
}  # fmt: skip


def graph_of(config: Mapping[str, Any], weights: Mapping[str, Array]) -> tuple[bytes, Array]:
    """The graph, and the value of its input `words`. That table is most of the weights, and ONNX
    Runtime would hold Python's lock while it copies it.

    `config` is the model's config.json. The other inputs are input_ids and attention_mask, both
    [texts, tokens]. BERT gives the last states, and DeBERTa the logits of its classifier.
    ValueError: the model has another architecture."""
    kind = config.get("model_type")
    expected = _EXPECTED.get(str(kind))
    if not expected or any(config.get(name, value) != value for name, value in expected.items()):
        raise ValueError(
            f"a model of the type {kind!r} with this config.json cannot run from safetensors; "
            "export it to onnx/model.onnx"
        )
    graph = _Graph(config, weights)
    return graph.serialized(graph.bert() if kind == "bert" else graph.deberta()), graph.words


class _Graph:
    """Each method adds nodes, and returns the name of their result."""

    def __init__(self, config: Mapping[str, Any], weights: Mapping[str, Array]) -> None:
        self._config = config
        self._weights = {
            name.removeprefix("bert.").removeprefix("deberta."): np.asarray(value, np.float32)
            for name, value in weights.items()
        }
        self.words = self._weights["embeddings.word_embeddings.weight"]
        self._heads = config["num_attention_heads"]
        self._head_size = config["hidden_size"] // self._heads
        self._nodes: list[Any] = []
        self._constants: list[Any] = []
        self._embedded = self._op("Gather", "words", "input_ids")
        self._tokens = self._op("Gather", self._op("Shape", "input_ids"), 1)
        self._positions = self._op("Range", 0, self._tokens, 1)
        mask = self._op("Cast", self._op("Unsqueeze", "attention_mask", [1, 2]), to=1)
        self._padding = self._op("Mul", self._op("Sub", mask, 1.0), 1e9)

    def bert(self) -> str:
        table = self._weights["embeddings.position_embeddings.weight"]
        table = table + self._weights["embeddings.token_type_embeddings.weight"][0]
        states = self._op("Add", self._embedded, self._op("Gather", table, self._positions))
        states = self._norm(states, "embeddings")
        for layer in self._layers():
            query, key, value = (
                self._by_head(self._linear(states, f"{layer}.attention.self.{name}"))
                for name in ("query", "key", "value")
            )
            scores = self._op("Mul", self._product(query, key), self._head_size**-0.5)
            states = self._after_scores(states, scores, value, layer)
        return states

    def deberta(self) -> str:
        """Its scores have two more terms: each token's content with the other's distance."""
        states = self._norm(self._embedded, "embeddings")
        # ONNX Runtime projects the whole table once, because it is constant.
        table = self._norm(self._weights["encoder.rel_embeddings.weight"][None], "encoder")
        used = self._op("Gather", self._distance_rows(), self._distances_used())
        # For a query i and a key j: the row of i - j in the table.
        rows = self._op("Sub", self._op("Unsqueeze", self._positions, [1]), self._positions)
        rows = self._op("Add", rows, self._op("Sub", self._tokens, 1))
        for layer in self._layers():
            name = f"{layer}.attention.self.%s_proj"
            query, key, value = (
                self._by_head(self._linear(states, name % part))
                for part in ("query", "key", "value")
            )
            far_query, far_key = (
                self._by_head(self._op("Gather", self._linear(table, name % part), used, axis=1))
                for part in ("query", "key")
            )
            scores = self._product(query, key)
            at = self._op("Expand", rows, self._op("Shape", scores))
            by_query = self._op("GatherElements", self._product(query, far_key), at, axis=3)
            by_key = self._op("GatherElements", self._product(far_query, key), at, axis=2)
            scores = self._op("Sum", scores, by_query, by_key)
            scores = self._op("Mul", scores, (3 * self._head_size) ** -0.5)
            if layer == self._layers()[-1]:  # the classifier reads only the first token
                states, scores = (self._op("Gather", x, [0], axis=-2) for x in (states, scores))
            states = self._after_scores(states, scores, value, layer)
        first = self._op("Gather", states, 0, axis=1)
        return self._linear(self._gelu(self._linear(first, "pooler.dense")), "classifier")

    def serialized(self, result: str) -> bytes:
        make = onnx.helper
        inputs = [
            make.make_tensor_value_info(name, onnx.TensorProto.INT64, ["texts", "tokens"])
            for name in ("input_ids", "attention_mask")
        ]
        inputs.append(
            make.make_tensor_value_info("words", onnx.TensorProto.FLOAT, self.words.shape)
        )
        output = make.make_tensor_value_info(result, onnx.TensorProto.FLOAT, None)
        graph = make.make_graph(self._nodes, "encoder", inputs, [output], self._constants)
        opsets = [make.make_opsetid("", _OPSET)]
        model = make.make_model(graph, opset_imports=opsets, ir_version=_IR_VERSION)
        return bytes(model.SerializeToString())

    def _distance_rows(self) -> Array:
        """DeBERTa's row for each distance, the most negative first. Far ones share rows."""
        far, buckets = self._config["max_position_embeddings"] - 1, self._config["position_buckets"]
        distances, near = np.arange(-far, far + 1), buckets // 2
        sizes = np.maximum(abs(distances), near)
        shared = np.ceil(np.log(sizes / near) / math.log(far / near) * (near - 1)) + near
        return np.where(sizes > near, np.sign(distances) * shared, distances).astype(int) + buckets

    def _distances_used(self) -> str:
        longest = self._config["max_position_embeddings"]
        first = self._op("Sub", longest, self._tokens)
        return self._op("Range", first, self._op("Add", self._tokens, longest - 1), 1)

    def _layers(self) -> list[str]:
        return [f"encoder.layer.{i}" for i in range(self._config["num_hidden_layers"])]

    def _after_scores(self, states: str, scores: str, value: str, layer: str) -> str:
        attention = self._op("Softmax", self._op("Add", scores, self._padding), axis=-1)
        mixed = self._op("Transpose", self._op("MatMul", attention, value), perm=[0, 2, 1, 3])
        states = self._output(states, self._op("Reshape", mixed, [0, 0, -1]), f"{layer}.attention")
        inner = self._gelu(self._linear(states, f"{layer}.intermediate.dense"))
        return self._output(states, inner, layer)

    def _output(self, residual: str, states: str, name: str) -> str:
        added = self._op("Add", self._linear(states, f"{name}.output.dense"), residual)
        return self._norm(added, f"{name}.output")

    def _by_head(self, states: str) -> str:
        split = self._op("Reshape", states, [0, 0, self._heads, self._head_size])
        return self._op("Transpose", split, perm=[0, 2, 1, 3])

    def _product(self, queries: str, keys: str) -> str:
        return self._op("MatMul", queries, self._op("Transpose", keys, perm=[0, 1, 3, 2]))

    def _linear(self, states: str, name: str) -> str:
        weight, bias = self._weights[f"{name}.weight"].T, self._weights[f"{name}.bias"]
        if not name.endswith(QUANTIZED.get(self._config["model_type"], ())):
            return self._op("Add", self._op("MatMul", states, weight), bias)
        scale = abs(weight).max(axis=0) / 63  # with 8 bits, sums overflow on a CPU without VNNI
        inputs = states, np.round(weight / scale).astype(np.int8), scale, "", bias
        return self._op("DynamicQuantizeMatMul", *inputs, domain="com.microsoft")

    def _norm(self, states: str, name: str) -> str:
        scale, bias = (self._weights[f"{name}.LayerNorm.{part}"] for part in ("weight", "bias"))
        epsilon = float(self._config["layer_norm_eps"])
        return self._op("LayerNormalization", states, scale, bias, epsilon=epsilon)

    def _gelu(self, states: str) -> str:
        gate = self._op("Add", self._op("Erf", self._op("Div", states, math.sqrt(2))), 1.0)
        return self._op("Mul", self._op("Mul", states, gate), 0.5)

    def _op(self, kind: str, *inputs: object, **attributes: object) -> str:
        """An input is the name of a result, or a constant."""
        names = [each if isinstance(each, str) else self._constant(each) for each in inputs]
        result = f"{kind}{len(self._nodes)}"
        self._nodes.append(onnx.helper.make_node(kind, names, [result], **attributes))
        return result

    def _constant(self, value: object) -> str:
        values = np.asarray(value)
        values = values.astype(np.float32) if values.dtype == np.float64 else values
        name = f"constant{len(self._constants)}"
        self._constants.append(onnx.numpy_helper.from_array(values, name))
        return name
