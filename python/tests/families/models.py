"""Tiny models of the real architectures, with random weights."""

from vllm_models import SIZES

_HEADS = dict(num_hidden_layers=2, num_key_value_heads=4, head_dim=32)
_EXPERTS = dict(num_experts=4, num_experts_per_tok=4, moe_intermediate_size=64)
# vLLM's kernels know only this size of the latent.
_DEEPSEEK = dict(
    num_hidden_layers=2, num_key_value_heads=4, kv_lora_rank=512, q_lora_rank=64,
    qk_rope_head_dim=64, qk_nope_head_dim=128, v_head_dim=128, first_k_dense_replace=1,
    n_routed_experts=2, num_experts_per_tok=2, n_group=1, topk_group=1, moe_intermediate_size=64,
    initializer_range=0.08, topk_method="noaux_tc", scoring_func="sigmoid",
)  # fmt: skip
# For each family: its model type in transformers, and its sizes. Each token goes to all experts,
# so that rounding chooses no other one.
FAMILIES = {
    "Llama": ("llama", _HEADS),
    "Qwen3": ("qwen3", _HEADS | dict(num_key_value_heads=2)),  # four ranks have each head twice
    "Qwen3-MoE": ("qwen3_moe", _HEADS | _EXPERTS),
    "Qwen3-Next": (
        "qwen3_next",
        _HEADS | _EXPERTS | dict(
            layer_types=["linear_attention", "full_attention"], shared_expert_intermediate_size=64,
            linear_num_key_heads=4, linear_num_value_heads=8, linear_key_head_dim=32,
            linear_value_head_dim=32,
        ),
    ),
    "Gemma 3": (
        "gemma3_text",
        _HEADS | dict(
            num_hidden_layers=6, sliding_window=64,
            layer_types=["sliding_attention"] * 5 + ["full_attention"],
        ),
    ),
    "gpt-oss": (
        "gpt_oss",
        _HEADS | dict(
            num_hidden_layers=4, num_local_experts=2, num_experts_per_tok=2, sliding_window=64,
            intermediate_size=128, initializer_range=0.1,
        ),
    ),
    "DeepSeek V3": ("deepseek_v3", _DEEPSEEK),
    "DeepSeek V3.2": ("deepseek_v32", _DEEPSEEK | dict(index_n_heads=32, index_topk=128)),
    "DeepSeek V4": (
        "deepseek_v4",
        dict(
            num_hidden_layers=4, n_routed_experts=2, num_experts_per_tok=2, q_lora_rank=128,
            moe_intermediate_size=128, o_groups=1, o_lora_rank=128,
        ),
    ),
}  # fmt: skip


def write_family(folder, family, **sizes):
    import torch
    from transformers import AutoConfig, AutoModelForCausalLM

    kind, own = FAMILIES[family]
    torch.manual_seed(1)
    special = dict(bos_token_id=1, eos_token_id=2, pad_token_id=0, tie_word_embeddings=False)
    config = AutoConfig.for_model(kind, **SIZES | special | own | sizes)
    AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    return str(folder)
