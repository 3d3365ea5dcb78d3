"""Shared by the tests and the benchmark of terrace.retrieval: documents without an engine, and
facts for the real embedding model."""

import functools
import itertools

import numpy as np
import terrace

CHUNK_TOKENS = 32
THINGS = (
    "lighthouse", "bakery", "violin", "glacier", "submarine", "orchard", "cathedral", "telescope",
    "locomotive", "hospital", "volcano", "library", "tractor", "stadium", "vineyard", "satellite",
    "bridge", "museum", "windmill", "airport",
)  # fmt: skip
PLACES = ("Norway", "Peru", "Kenya", "Japan", "Canada")
RELATIONS = ("owner", "height", "age", "price", "color", "weight", "name", "history", "size", "map")
FACTS = list(itertools.product(RELATIONS, THINGS, PLACES))


def model_of(layers=3, heads=2, head_size=16):
    layer = terrace.Layer(heads, head_size, "f16")
    return terrace.Fingerprint("retrieval", tokens_per_chunk=CHUNK_TOKENS, layers=[layer] * layers)


def store_document(documents, tokens, *, shard=0, durability="memory"):
    """As an engine does. Returns its id, and its KV: [layers, 2, tokens, heads, head size]."""
    id_, layers = terrace.DocumentId.root([1, 2]).then(tokens), documents.fingerprint.layers
    chunks, layer = documents.chunks(id_), layers[0]
    random = np.random.default_rng([shard, *id_.digest])
    shape = (len(layers), 2, chunks * CHUNK_TOKENS, layer.kv_heads, layer.head_dim)
    kv = random.integers(0, 0x7C00, shape, np.uint16).view(np.float16)  # all finite
    ids = np.full(chunks * CHUNK_TOKENS, -1, np.int32)
    ids[: len(tokens)] = tokens

    def plane(array, layer, v=0):
        block = array.nbytes // chunks
        return terrace.Plane(array.ctypes.data, block, block, chunks, layer, bool(v))

    planes = [plane(kv[i, v], i, v) for i in range(len(kv)) for v in (0, 1)]
    pool, keys = terrace.Pool([*planes, plane(ids, len(kv))]), documents.keys(id_, shard)
    lookup = documents.client.lookup_prompt([terrace.Part(documents, documents.keys(id_))])
    for first in range(0, chunks, 512):
        documents.put_blocks(
            keys[32 * first : 32 * (first + 512)], pool, range(first, min(chunks, first + 512)),
            place=lookup.wait().place, parent=keys[32 * first - 32 : 32 * first] or id_.digest,
            durability=durability, deadline=60,
        ).wait().check()  # fmt: skip
    return id_, kv[:, :, : len(tokens)]


def tiers_of(namespace, keys):
    """The fastest tier of each key; None if it is gone."""
    infos = namespace.client.lookup_prompt([terrace.Part(namespace, keys)], counted=False)
    return [info.tiers[0] if info.tiers else None for info in infos.wait().infos]


def fetched(client):
    return client.statistics()["bytes_fetched"]


@functools.cache
def embedding():
    from terrace.semantic.embedding import OnnxEmbedding

    return OnnxEmbedding()


def embed(texts):
    return np.array(embedding().embed_batch(list(texts)), np.float32)


def attention_over_all(queries, keys, values, scale):
    """Of one head, in float64. Returns the weights and the output."""
    logits = queries.astype(np.float64) @ keys.T * scale
    weights = np.exp(logits - logits.max(-1, keepdims=True))
    weights /= weights.sum(-1, keepdims=True)
    return weights, weights @ values
