"""KvStore's exact cache with windows, states, images, adapters and batches, on real nodes. The
models are tiny and random. The oracle is generate() without a cache."""

import copy
import functools
import types

import pytest
import terrace
import torch
import transformers
from importance_rig import IS_OLDER, assert_close, stores, tiny
from several_nodes import options_for, running
from terrace.engines.core.documents.memory import DocumentMemory, KvShape
from terrace.engines.transformers import KvStore, UnsupportedModel, model_client

IMAGE = 255
A, B, C = torch.randint(3, 250, (3, 140), generator=torch.Generator().manual_seed(1)).tolist()
WINDOW = dict(sliding_window=24)
EXPERTS = dict(num_experts_per_tok=2, moe_intermediate_size=16)
LINEAR = dict(
    layer_types=["linear_attention", "full_attention", "linear_attention"],
    linear_key_head_dim=8, linear_value_head_dim=8, linear_num_key_heads=2,
    linear_num_value_heads=4,
)  # fmt: skip
LATENT = dict(
    num_key_value_heads=6, kv_lora_rank=16, q_lora_rank=16, qk_rope_head_dim=8, qk_nope_head_dim=8,
    v_head_dim=12, head_dim=8,
)  # fmt: skip
FAMILIES = {
    "qwen3_moe": dict(num_experts=4, **EXPERTS),
    "qwen3_5_text": LINEAR,
    "ministral3": {},
    "gemma3_text": dict(layer_types=["sliding_attention"] * 2 + ["full_attention"], **WINDOW),
    "gpt_oss": dict(num_local_experts=4, num_experts_per_tok=2, **WINDOW),
    "phi3": {},
    "glm4": {},
    "smollm3": dict(no_rope_layer_interval=2),
    "gpt2": {},
    "lfm2": dict(layer_types=["conv", "full_attention", "conv"]),
    "mistral": WINDOW,
    "deepseek_v3": LATENT,
    "falcon_h1": dict(mamba_d_ssm=96, mamba_n_heads=6, mamba_d_state=8, mamba_chunk_size=32),
}
WITH_STATES = ("qwen3_5_text", "lfm2", "falcon_h1")


def family(kind, **more):
    return tiny(kind, pad_token_id=0, bos_token_id=1, **FAMILIES.get(kind, {}) | more)


def with_images(kind, text, **settings):
    torch.manual_seed(1)
    config = transformers.AutoConfig.for_model(kind, text_config=text.config.to_dict(), **settings)
    return transformers.AutoModelForImageTextToText.from_config(config).eval().requires_grad_(False)


def llava():
    vision = dict(
        model_type="clip_vision_model", hidden_size=16, intermediate_size=16, num_hidden_layers=2,
        num_attention_heads=2, image_size=24, patch_size=4,
    )  # fmt: skip
    return with_images("llava", tiny(), vision_config=vision, image_token_id=IMAGE)


def pixels(seed):
    """Of an image that has 36 tokens in llava()."""
    return torch.randn(1, 3, 24, 24, generator=torch.Generator().manual_seed(seed))


@pytest.fixture(autouse=True)
def small_ring(monkeypatch):
    """A client then starts much sooner."""
    monkeypatch.setattr(model_client, "_SAVE_RING_BYTES", 8 << 20)


@pytest.fixture
def connect(node):
    with stores(None, node.endpoint) as connect:
        yield connect


def batch_of(*rows):
    width = max(map(len, rows))
    ids = torch.tensor([[0] * (width - len(row)) + row for row in rows])
    return ids, (ids != 0).long()


def check(model, store, rows, loaded, **options):
    """Returns the number of tokens that cache() has computed."""
    ids, mask = batch_of(*rows)
    options |= dict(max_new_tokens=3, output_logits=True, return_dict_in_generate=True)
    counts, embedding = [], model.get_input_embeddings()
    with embedding.register_forward_hook(lambda *call: counts.append(call[2].shape[1])):
        cache = store.cache(ids, attention_mask=mask)
    store.flush()
    got = model.generate(ids, attention_mask=mask, past_key_values=cache, **options)
    want = model.generate(ids, attention_mask=mask, **options)
    assert cache.loaded_tokens == loaded
    assert torch.equal(got.sequences, want.sequences)
    assert_close(torch.stack(got.logits), torch.stack(want.logits))
    return sum(counts)


@pytest.mark.parametrize("kind", FAMILIES)
def test_a_family_resumes_prompts_and_batches(kind, connect):
    model, states = family(kind), kind in WITH_STATES
    first, store = connect(model), connect(model)
    first.cache(A[:100])
    first.flush()
    assert check(model, store, [A], 96) == 32
    assert check(model, store, [A[:129]], 128) == 0  # one token follows the cache
    # With states, the first prompt that branches leaves a checkpoint for the next.
    check(model, store, [A[:70] + B[:30]], 0 if states else 64)
    assert check(model, store, [A[:70] + C[:30]], 64) == 32
    # The rows have stored prefixes of 128, 96 and no tokens. The last one has no full chunk.
    rows = [A, A[:101], B[:75], C[:5]]
    check(model, store, rows, 128 + 96 if states else 128 + 89, num_beams=2)


def test_a_batch_is_stored_for_its_rows_alone(connect):
    model = family("lfm2")
    store = connect(model)
    check(model, store, [A[:100], B[:75]], 0)
    assert check(model, store, [A[:100], B[:75]], 96 + 71) == 0
    check(model, store, [B], 64)
    check(model, store, [A[:100], B[:100]], 96 + 64)  # B has no checkpoint behind 96 tokens


def test_a_lost_checkpoint_or_chunk_is_a_miss(connect, monkeypatch):
    model = family("lfm2")
    store = connect(model)
    prefixes, load = store.prefixes, store.prefixes.client.load_blocks
    check(model, store, [A], 0)
    for batch in (0, 1):

        def erase_and_load(batches, batch=batch, **options):
            batches[batch].namespace.erase(batches[batch].keys[-32:]).wait().check()
            return load(batches, **options)

        with monkeypatch.context() as patch:
            patch.setattr(prefixes.client, "load_blocks", erase_and_load)
            check(model, store, [A], 0)
        check(model, store, [A], 128)


@pytest.mark.parametrize("kind", WITH_STATES)
def test_states_skip_the_padding_that_follows_the_cache(kind, connect):
    model = family(kind)
    store, (ids, mask) = connect(model), batch_of(A, B[:60])
    shared, holes = torch.tensor([A, A[:64] + B[:76]]), torch.ones_like(mask)
    holes[1, 64:90] = 0
    for cache, rows, seen in (
        (store.cache(ids, context=70, attention_mask=mask), ids, mask),
        (store.cache(A[:65]), shared, holes),
    ):
        options = dict(max_new_tokens=1, output_logits=True, return_dict_in_generate=True)
        got = model.generate(rows, attention_mask=seen, past_key_values=cache, **options)
        assert_close(got.logits, model.generate(rows, attention_mask=seen, **options).logits)


def test_states_are_found_among_several_nodes_and_a_frozen_one_is_a_miss():
    model = family("lfm2")
    with running(3) as nodes, stores(model, None) as connect:
        check(model, connect(**options_for(nodes)), [A, B[:100]], 0)
        check(model, connect(**options_for(nodes)), [B], 96)
        store = connect(**options_for(nodes), find_deadline=0.2, store_deadline=0.2)
        for each in nodes:
            each.freeze()
        check(model, store, [A], 0)
        for each in nodes:
            each.thaw()


def test_a_batch_must_be_that_of_the_cache(connect):
    model = family("mistral")
    store, (ids, mask) = connect(model), batch_of(A, B[:100])
    for other, words in (
        (batch_of(A, C[:100]), "row 1 of the prompt differs"),
        (batch_of(A, B[:90]), "same attention_mask"),
        ((ids, torch.ones_like(mask)), "same attention_mask"),
        (batch_of(A, B[:100], C), "3 rows, but the cache has 2"),
    ):
        cache = store.cache(ids, attention_mask=mask)
        with pytest.raises(ValueError, match=words):
            model.generate(other[0], attention_mask=other[1], past_key_values=cache, max_length=141)
    cache = store.cache(ids, attention_mask=mask)
    with pytest.raises(ValueError, match="do not count the padding"):
        model(ids[:, cache.get_seq_length() :], attention_mask=mask, past_key_values=cache)
    with pytest.raises(ValueError, match="zeros must be on the left"):
        store.cache(ids.flip(1), attention_mask=mask.flip(1))


@pytest.mark.parametrize("kind", ["llama", "gpt2", "lfm2", "gemma3_text"])
def test_no_family_computes_its_prompt_again_behind_the_cache(kind, connect):
    model, ids = family(kind), torch.tensor([A])
    store = connect(model)

    def refused(words, prompt, **options):
        with pytest.raises(ValueError, match=words):
            model.generate(prompt, past_key_values=store.cache(ids), max_new_tokens=2, **options)
        store.flush()

    refused("each cache once", ids, use_cache=False)
    if IS_OLDER:
        refused("each cache once.*prefill_chunk_size", ids, prefill_chunk_size=64)
    else:  # its chunks begin behind the cache
        refused("differs from the cached tokens", ids.flip(1), prefill_chunk_size=5)
        check(model, store, [A], 128, prefill_chunk_size=5)


def test_the_cache_ends_before_an_image(connect):
    model = llava()
    store, prompt = connect(model), A[:70] + [IMAGE] * 36 + B[:40]
    check(model, store, [prompt], 0, pixel_values=pixels(1))
    assert check(model, store, [prompt], 64, pixel_values=pixels(2)) == 0
    check(model, store, [A], 64)
    check(model, store, [A], 128)
    with pytest.raises(ValueError, match="a turn must be text"):
        store.save_turn(prompt)


def test_multimodal_rope_does_not_keep_the_offset_of_an_earlier_image(connect):
    rope = dict(rope_type="default", mrope_section=[2, 1, 1], partial_rotary_factor=0.5)
    vision = dict(
        depth=1, hidden_size=16, intermediate_size=16, num_heads=2, out_hidden_size=48,
        patch_size=2, temporal_patch_size=1, num_position_embeddings=16,
    )  # fmt: skip
    text = family("qwen3_5_text", rope_parameters=rope)
    model = with_images("qwen3_5", text, vision_config=vision, image_token_id=IMAGE)
    store, prompt = connect(model), A[:64] + [IMAGE] * 16 + B[:9]
    image = dict(
        pixel_values=torch.randn(64, 12), image_grid_thw=torch.tensor([[1, 8, 8]]),
        mm_token_type_ids=(torch.tensor([prompt]) == IMAGE).int(),
    )  # fmt: skip
    check(model, store, [prompt], 0, **image)
    check(model, store, [prompt], 64, **image)
    check(model, store, [A], 64)
    cache = store.cache(A)
    model.generate(torch.tensor([prompt]), max_new_tokens=1, **image)
    with pytest.raises(ValueError, match="directly after cache"):
        model.generate(torch.tensor([A]), past_key_values=cache, max_new_tokens=1)


def test_a_long_rope_has_other_kv_for_long_prompts(connect, caplog):
    rope = dict(rope_type="longrope", short_factor=[1.0] * 4, long_factor=[4.0] * 4)
    model = family("phi3", rope_parameters=rope, head_dim=8, original_max_position_embeddings=80)
    store = connect(model)
    check(model, store, [A[:70]], 0)
    check(model, store, [A], 0)
    check(model, store, [A[:40] + B], 32)
    check(model, connect(model), [A[:70]], 64)
    check(model, store, [A[:90]], 0)  # its 64 tokens alone would get the short factors
    assert "changes its RoPE beyond 80 tokens" in caplog.text
    with pytest.raises(ValueError, match="another RoPE than a prompt of 140 tokens"):
        model.generate(torch.tensor([A]), past_key_values=store.cache(A[:70]), max_new_tokens=1)


def test_a_dynamic_rope_is_served_within_its_positions(connect):
    rope = dict(rope_type="dynamic", rope_theta=1e4, factor=2.0)
    model = tiny(rope_parameters=rope, max_position_embeddings=100)
    store = connect(model)
    check(model, store, [A[:40]], 0)
    model(torch.tensor([A]))  # leaves other frequencies in the model
    check(model, store, [A[:90]], 32)
    with pytest.raises(ValueError, match="needs 140 positions"):
        store.cache(A)
    with pytest.raises(ValueError, match="another RoPE"):
        model.generate(torch.tensor([A]), past_key_values=store.cache(A[:90]), max_new_tokens=1)


class Lora(torch.nn.Module):
    """Has the switches of PEFT's layers."""

    def __init__(self, base):
        super().__init__()
        self.base, self.disable_adapters, self.active_adapters = base, False, ["a"]
        self.scaling = {"a": 1.0, "b": 1.0}
        self.deltas = torch.nn.ModuleDict({name: torch.nn.Linear(48, 48) for name in "ab"})

    def forward(self, x):
        names = () if self.disable_adapters else self.active_adapters
        return self.base(x) + sum(self.scaling[name] * self.deltas[name](x) for name in names)


def test_each_setting_of_the_adapters_has_its_own_kv(connect):
    model = tiny()
    attention = model.model.layers[0].self_attn
    attention.v_proj = lora = Lora(attention.v_proj)
    model.peft_config = {"a": types.SimpleNamespace(is_prompt_learning=False)}
    store = connect(model)
    settings = [(False, "a", 1.0), (False, "b", 1.0), (False, "b", 2.0), (True, "b", 2.0)]
    for loaded in (0, 64):
        for lora.disable_adapters, lora.active_adapters[0], lora.scaling["b"] in settings:
            check(model, store, [A[:70]], loaded)
    cache = copy.deepcopy(store.cache(A))
    lora.disable_adapters = False
    with pytest.raises(ValueError, match="other adapters"):
        model.generate(torch.tensor([A]), past_key_values=cache, max_new_tokens=1)
    model.peft_config["a"].is_prompt_learning = True
    with pytest.raises(UnsupportedModel, match="adds tokens"):
        connect(model)


def test_dropout_does_not_reach_the_stored_kv(connect):
    model = family("gpt2").train()
    store = connect(model)
    store.cache(A)
    store.flush()
    assert all(each.training for each in model.modules())
    check(model.eval(), store, [A], 128)


def look_ahead(_, __, hidden):
    return hidden + hidden.mean(1, keepdim=True)


def test_the_check_at_the_start_refuses_what_it_cannot_restore(connect):
    not_causal = family("phi3")
    not_causal.model.embed_tokens.register_forward_hook(look_ahead)
    sparse = dict(index_n_heads=2, index_head_dim=16, **LATENT)
    index = "indexer_keys" if IS_OLDER else "compressed_states"
    for model, words in (
        (not_causal, "logits differ from those behind a restored cache"),
        (family("deepseek_v32", **sparse), f"does not store {index} of layer 0"),
        (tiny("mamba"), "takes no position_ids"),
        (family("phi3").double(), "float32, float16 or bfloat16"),
        (family("phi3").model, "AutoModelForCausalLM"),
    ):
        with pytest.raises(UnsupportedModel, match=words):
            connect(model)


def test_a_model_that_ignores_its_states_is_refused_within_the_rounding_of_16_bits(connect):
    model = family("jamba", attn_layer_offset=1, num_experts=1, initializer_range=0.02).bfloat16()
    with pytest.raises(UnsupportedModel, match="ignores the recurrent states"):
        connect(model)


def test_kv_that_depends_on_the_padding_is_refused_for_batches(connect):
    model = family("gpt2")
    forward = model.transformer.forward
    model.transformer.forward = lambda *ids, **more: forward(*ids, **more | {"position_ids": None})
    store = connect(model)
    check(model, store, [A, B], 0)
    with pytest.raises(UnsupportedModel, match="rows without padding"):
        check(model, store, [A, B[:100]], 0)
    model = family("llama4_text", num_local_experts=2, intermediate_size_mlp=16, floor_scale=128)
    with pytest.raises(UnsupportedModel, match="padding beyond 127 tokens"):
        check(model, connect(model), [A, B[:100]], 0)


def test_token_selection_names_its_own_limit(connect):
    store = connect(family("mistral"))
    for call in (functools.partial(store.cache, A, "kvzip", 0.5), lambda: store.report(A, B)):
        with pytest.raises(UnsupportedModel, match="only the exact cache, as it has a sliding"):
            call()


def test_chunks_in_the_released_format_hit(node, client):
    """Writes them as release 0.2.0 did."""
    model, tokens = tiny(), A[:64]
    with KvStore(model, endpoints=node.endpoint, find_deadline=60, load_deadline=60) as store:
        shape, ours = KvShape(3, 3, 16, torch.float32), store.prefixes.namespace
        fingerprint = terrace.Fingerprint(**vars(ours.fingerprint) | shape.geometry())
        chunks, memory = (
            client.documents(ours.name, fingerprint),
            DocumentMemory(shape, [64], "cpu"),
        )
        layers = model(torch.tensor([tokens])).past_key_values.layers
        for into, layer in zip(memory.kv, layers, strict=True):
            into.copy_(torch.cat([layer.keys, layer.values]).transpose(1, 2))
        memory.seal(0, tokens)
        chunks.put_blocks(chunks.prefix_keys(tokens), memory.pool, [0, 1]).wait().check()
        check(model, store, [A], 64)
