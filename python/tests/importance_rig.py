"""A tiny random model, and stores for it, for the tests of KvStore."""

import contextlib
import itertools
import pathlib
import random
import sys
from unittest import mock

import torch
import transformers
from terrace.engines.transformers import KvStore, model_client
from tokenizers import Tokenizer, decoders, models, pre_tokenizers

# See tools/engine-environment.
sys.path.append(str(pathlib.Path(__file__).parents[2] / "build/engines/kvpress"))

TOKENS = 331  # of the context; no page or chunk ends there
RANDOM = random.Random(1)
CONTEXT, QUESTION, ANSWER = (RANDOM.choices(range(256), k=count) for count in (TOKENS, 7, 12))
PATIENT = dict(find_deadline=60, load_deadline=60, store_deadline=60, node_patience=10)
# For what differs between the two tested releases of transformers.
IS_OLDER = transformers.__version__.startswith("5.19.")
NO_NODE = "127.0.0.1:1"
_NAMESPACES = (f"importance-{i}" for i in itertools.count())


def byte_tokenizer():
    """A token for each byte."""
    alphabet = sorted(pre_tokenizers.ByteLevel.alphabet())
    bytes_ = Tokenizer(models.BPE({each: i for i, each in enumerate(alphabet)}, []))
    bytes_.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    bytes_.decoder = decoders.ByteLevel()
    template = "{% for m in messages %}{{ m.content }}\n{% endfor %}"
    return transformers.PreTrainedTokenizerFast(tokenizer_object=bytes_, chat_template=template)


def tiny(kind="llama", **settings):
    """Its weights are large, so that its attention has peaks."""
    torch.manual_seed(1)
    sizes = dict(
        vocab_size=256, hidden_size=48, intermediate_size=64, num_hidden_layers=3,
        num_attention_heads=6, num_key_value_heads=3, head_dim=16, initializer_range=0.2,
        max_position_embeddings=16384, eos_token_id=None,
    )  # fmt: skip
    config = transformers.AutoConfig.for_model(kind, **{**sizes, **settings})
    return transformers.AutoModelForCausalLM.from_config(config).eval().requires_grad_(False)


def saved(model, folder):
    """kvpress loads a tokenizer by the model's name."""
    byte_tokenizer().save_pretrained(folder)
    model.config.name_or_path = str(folder)
    return model


@contextlib.contextmanager
def stores(model, endpoints):
    """Gives a function that opens stores in a namespace that no other test has."""
    namespace = next(_NAMESPACES)
    with contextlib.ExitStack() as opened:

        def connect(model=model, **options):
            options = {"endpoints": endpoints, "namespace": namespace, **PATIENT, **options}
            # A closed store holds its ring until it is collected, and many would fill the memory.
            ring = min(model_client._SAVE_RING_BYTES, 16 << 20)
            with mock.patch.object(model_client, "_SAVE_RING_BYTES", ring):
                return opened.enter_context(KvStore(model, byte_tokenizer(), **options))

        yield connect


def decode(model, cache, before_token=lambda _: None, answer=ANSWER):
    """The logits of the question in one pass, and of the answer token by token."""
    with torch.no_grad():
        logits = [model(torch.tensor([QUESTION]), past_key_values=cache).logits[0]]
        for number, token in enumerate(answer):
            before_token(number)
            logits.append(model(torch.tensor([[token]]), past_key_values=cache).logits[0])
    return torch.cat(logits)


def plain_logits(model):
    return model(torch.tensor([CONTEXT + QUESTION + ANSWER])).logits[0, TOKENS:]


def cache_of(store, method, budget=None, context=CONTEXT):
    cache = store.cache(context + QUESTION, method, budget, context=len(context))
    store.flush()
    return cache


def assert_close(got, want):
    torch.testing.assert_close(got, want, atol=2e-4, rtol=0)
