"""Models with a few layers, whose attention has about the real widths. They have no weights."""

import json
from dataclasses import dataclass, field, replace


@dataclass(frozen=True)
class Model:
    kind: str  # the model type in transformers
    architecture: str
    sizes: dict  # that differ from the defaults of its type
    arguments: dict = field(default_factory=dict)  # of vLLM
    published: dict = field(default_factory=dict)  # fields that transformers names differently
    draft: "Model | None" = None
    draft_method: str = "eagle3"

    def resized(self, **sizes):
        return replace(self, sizes=self.sizes | sizes)

    def with_mtp(self):
        drafting = {"method": "mtp", "num_speculative_tokens": 2}
        return replace(self, arguments=self.arguments | {"speculative_config": drafting})

    def write(self, folder):
        """Returns the arguments of an engine."""
        from safetensors.torch import save_file
        from transformers import AutoConfig

        config = AutoConfig.for_model(self.kind, **self.sizes).to_diff_dict() | self.published
        config |= {"architectures": [self.architecture], "dtype": "bfloat16"}
        config = {k: v for k, v in config.items() if self.published.get(k, True) is not None}
        folder.mkdir(parents=True)
        (folder / "config.json").write_text(json.dumps(config))
        # Without a file of weights, the connector would share nothing between ranks.
        save_file({}, folder / "model.safetensors")
        arguments = {"folder": str(folder), **self.arguments}
        if self.draft:
            draft = self.draft.write(folder / "draft")["folder"]
            drafting = {"method": self.draft_method, "model": draft, "num_speculative_tokens": 3}
            arguments["speculative_config"] = drafting
        return arguments


_FP8, _TEXT = dict(kv_cache_dtype="fp8"), dict(language_model_only=True)
_FEW = dict(num_hidden_layers=2)
_GQA = dict(
    _FEW, hidden_size=8192, num_attention_heads=64, num_key_value_heads=8, head_dim=128,
    max_position_embeddings=8192,
)  # fmt: skip
_MLA = dict(_FEW, first_k_dense_replace=2, num_nextn_predict_layers=1)
_LLAMA = Model("llama", "LlamaForCausalLM", _GQA)
_EAGLE = Model(
    "llama", "Eagle3LlamaForCausalLM", dict(_GQA, num_hidden_layers=1, draft_vocab_size=32000)
)
MODELS = {
    "Llama": _LLAMA,
    "Llama with EAGLE-3": replace(_LLAMA, draft=_EAGLE),
    "Llama 4": Model(
        "llama4", "Llama4ForConditionalGeneration", dict(text_config=dict(num_hidden_layers=4)),
        _FP8 | _TEXT,
    ),
    "Qwen3": Model("qwen3", "Qwen3ForCausalLM", _GQA),
    "Qwen3 with NVFP4": Model("qwen3", "Qwen3ForCausalLM", _GQA, dict(kv_cache_dtype="nvfp4")),
    "Qwen3-MoE": Model("qwen3_moe", "Qwen3MoeForCausalLM", dict(_GQA, num_key_value_heads=4), _FP8),
    "Qwen3-Next": Model("qwen3_next", "Qwen3NextForCausalLM", dict(num_hidden_layers=4)),
    "Qwen3.5": Model(
        "qwen3_5_moe", "Qwen3_5MoeForConditionalGeneration",
        dict(text_config=dict(num_hidden_layers=4, mtp_num_hidden_layers=1)), _FP8 | _TEXT,
    ),
    "Gemma 3": Model(
        "gemma3_text", "Gemma3ForCausalLM",
        dict(num_hidden_layers=6, sliding_window=1024, head_dim=128),
    ),
    "Gemma 4": Model(
        "gemma4", "Gemma4ForConditionalGeneration",
        dict(vision_config={}, text_config=dict(
            num_hidden_layers=6, num_key_value_heads=4, num_global_key_value_heads=2,
            attention_k_eq_v=True, sliding_window=1024, hidden_size_per_layer_input=0,
        )),
        _TEXT,
    ),
    "gpt-oss": Model("gpt_oss", "GptOssForCausalLM", _FEW),
    "DeepSeek V3": Model("deepseek_v3", "DeepseekV3ForCausalLM", _MLA, _FP8),
    "DeepSeek V3.2": Model("deepseek_v32", "DeepseekV32ForCausalLM", _MLA, _FP8),
    "DeepSeek V4": Model(
        "deepseek_v4", "DeepseekV4ForCausalLM", dict(num_hidden_layers=4), _FP8,
        dict(
            compress_ratios=[0, 4, 128, 4, 0], num_hash_layers=0, qk_rope_head_dim=64,
            layer_types=None, mlp_layer_types=None,
            quantization_config=dict(
                quant_method="fp8", activation_scheme="dynamic", fmt="e4m3", scale_fmt="ue8m0",
                weight_block_size=[128, 128],
            ),
        ),
    ),
    "GLM-5": Model("glm_moe_dsa", "GlmMoeDsaForCausalLM", _MLA),
    "Kimi K2": Model(
        "deepseek_v3", "DeepseekV3ForCausalLM",
        dict(_MLA, num_attention_heads=64, num_key_value_heads=64),
        published=dict(model_type="kimi_k2"),
    ),
    "Kimi Linear": Model(
        "kimi_linear", "KimiLinearForCausalLM",
        dict(
            num_hidden_layers=4, hidden_size=2304, kv_lora_rank=512, qk_nope_head_dim=128,
            qk_rope_head_dim=64, v_head_dim=128, mla_use_nope=True,
            linear_attn_config=dict(
                kda_layers=[1, 2, 3], full_attn_layers=[4], head_dim=128, num_heads=32,
                short_conv_kernel_size=4,
            ),
        ),
    ),
}  # fmt: skip
# Hits then end inside a block.
MODELS["Kimi Linear with partial blocks"] = replace(
    MODELS["Kimi Linear"], arguments=dict(prefix_match_unit=64)
)
MODELS |= {
    f"{name} with MTP": MODELS[name].with_mtp()
    for name in ("Qwen3.5", "DeepSeek V3.2", "DeepSeek V4")
}
