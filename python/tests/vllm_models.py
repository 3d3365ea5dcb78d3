"""Tiny models with random weights, one for each kind of KV cache, and LoRA adapters for them."""

import itertools
import json

from vllm_engine import write_model

SIZES = dict(
    vocab_size=320, hidden_size=128, intermediate_size=256, num_attention_heads=4,
    max_position_embeddings=4096, initializer_range=0.2,
)  # fmt: skip


def write_state_model(folder, kv_heads=2):
    """LFM2: every second layer has a state, which vLLM treats as that of Mamba."""
    import torch
    from transformers import Lfm2Config, Lfm2ForCausalLM

    torch.manual_seed(1)
    config = Lfm2Config(
        **SIZES, num_hidden_layers=4, num_key_value_heads=kv_heads, conv_dim=128, block_dim=128,
        layer_types=["conv", "full_attention"] * 2, block_ff_dim=256,
    )  # fmt: skip
    Lfm2ForCausalLM(config).save_pretrained(folder)
    return str(folder)


def write_mla_model(folder, **more):
    """DeepSeek V2 without experts. vLLM's kernels know only this size of the latent."""
    import torch
    from transformers import DeepseekV2Config, DeepseekV2ForCausalLM

    torch.manual_seed(1)
    config = DeepseekV2Config(
        **SIZES | {"initializer_range": 0.08, "q_lora_rank": None} | more, num_hidden_layers=2,
        num_key_value_heads=4, kv_lora_rank=512, qk_rope_head_dim=64, qk_nope_head_dim=128,
        v_head_dim=128, first_k_dense_replace=2, n_routed_experts=2, num_experts_per_tok=1,
    )  # fmt: skip
    DeepseekV2ForCausalLM(config).save_pretrained(folder)
    return str(folder)


def write_model_with_tokenizer(folder, kv_heads=2, chat_lead=""):
    """vLLM needs a tokenizer for pooling, also if the prompts are tokens."""
    from tokenizers import Tokenizer, models, pre_tokenizers
    from transformers import PreTrainedTokenizerFast

    words = models.WordLevel({f"w{number}": number for number in range(320)}, unk_token="w0")
    tokenizer = Tokenizer(words)
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    chat = "{% for message in messages %}w3 {{ message['content'] }} w4 {% endfor %}w5"
    chat = chat_lead + chat
    PreTrainedTokenizerFast(tokenizer_object=tokenizer, chat_template=chat).save_pretrained(folder)
    return write_model(folder, kv_heads=kv_heads)


def write_eagle(folder, kv_heads=2, positions=4096):
    """A draft model for write_model(), with the embeddings of its target."""
    import torch
    from safetensors.torch import save_file
    from transformers import LlamaConfig, LlamaModel

    torch.manual_seed(2)
    config = LlamaConfig(**SIZES, num_hidden_layers=1, num_key_value_heads=kv_heads, head_dim=32)
    config.architectures, config.max_position_embeddings = ["LlamaForCausalLM"], positions
    config.save_pretrained(folder)
    weights = LlamaModel(config).state_dict().items()
    own = {name: each for name, each in weights if "layers" in name and "input_l" not in name}
    save_file(own | {"fc.weight": 0.1 * torch.randn(128, 256)}, f"{folder}/model.safetensors")
    return eagle_of(folder)


def write_eagle3(folder):
    """As write_eagle(). It takes the states of three layers, and its attention also the token."""
    import torch
    from safetensors.torch import load_file, save_file

    write_eagle(folder)
    weights = load_file(f"{folder}/model.safetensors")
    for name in (f"layers.0.self_attn.{each}_proj.weight" for each in "qkv"):
        weights[name] = 0.1 * torch.randn(len(weights[name]), 256)
    for name in ("layers.0.input_layernorm", "layers.0.hidden_norm", "norm"):
        weights[f"{name}.weight"] = torch.ones(128)
    weights |= {"fc.weight": 0.1 * torch.randn(128, 384), "lm_head.weight": torch.randn(320, 128)}
    save_file({name: each.clone() for name, each in weights.items()}, f"{folder}/model.safetensors")
    return eagle_of(folder) | {"method": "eagle3"}


def eagle_of(folder):
    """vLLM's speculative_config."""
    return {"method": "eagle", "model": str(folder), "num_speculative_tokens": 2}


WRITERS = {
    "dense": lambda folder, heads: write_model(folder, kv_heads=heads),
    "window": lambda folder, heads: write_model(folder, window=64, kv_heads=heads),
    "state": write_state_model,
    "mla": lambda folder, _: write_mla_model(folder),
    "pooling": write_model_with_tokenizer,
}


def write_adapter(folder, seed):
    """A LoRA adapter for write_model()."""
    import torch
    from safetensors.torch import save_file

    torch.manual_seed(seed)
    folder.mkdir(exist_ok=True)
    tensors = {}
    for layer in range(4):
        for name, width in (("q_proj", 128), ("v_proj", 64)):
            stem = f"base_model.model.model.layers.{layer}.self_attn.{name}"
            tensors[f"{stem}.lora_A.weight"] = 0.2 * torch.randn(8, 128)
            tensors[f"{stem}.lora_B.weight"] = 0.2 * torch.randn(width, 8)
    save_file(tensors, folder / "adapter_model.safetensors")
    config = {"peft_type": "LORA", "r": 8, "lora_alpha": 8, "target_modules": ["q_proj", "v_proj"]}
    (folder / "adapter_config.json").write_text(json.dumps(config))
    return str(folder)


def write_longcat(folder):
    """LongCat-Flash-Lite, which vLLM gives embeddings of n-grams beside the token ids. It needs
    load_format="dummy". Replaces its CUDA kernels until the process ends."""
    import torch
    from transformers import AutoConfig
    from vllm import _custom_ops
    from vllm.model_executor.model_loader import dummy_loader
    from vllm.model_executor.models import longcat_flash

    def hash_ngrams(*given):
        _, _, weights, sizes, offsets, starts, table, _, columns, out = given
        for request, (begin, end) in enumerate(itertools.pairwise(starts.tolist())):
            at = int(columns[request]) + torch.arange(end - begin)
            for i, own in enumerate(weights.flatten(0, 1)):
                tokens = table[request, at[:, None] - torch.arange(len(own))].clamp(min=0).long()
                out[begin:end, i] = (tokens * own).sum(1) % sizes.flatten()[i] + offsets[i]

    def random_weights(_loader, model, *_, **__):
        torch.manual_seed(1)
        for name, each in model.named_parameters():
            each.data.fill_(1) if "norm" in name else each.data.normal_(0, 0.08)

    _custom_ops.ngram_compute_n_gram_ids = hash_ngrams
    dummy_loader.DummyModelLoader.load_weights = random_weights
    longcat_flash.LongcatMoe.forward = lambda _, x: torch.zeros_like(x)
    AutoConfig.for_model(
        "longcat_flash", vocab_size=320, hidden_size=128, num_layers=1, num_hidden_layers=2,
        num_attention_heads=4, ffn_hidden_size=256, expert_ffn_hidden_size=64, q_lora_rank=64,
        n_routed_experts=2, zero_expert_num=1, moe_topk=2, max_position_embeddings=4096,
        ngram_vocab_size_ratio=4, emb_split_num=2, emb_neighbor_num=3, zero_expert_type="identity",
        mla_scale_q_lora=False, mla_scale_kv_lora=False, dtype="float32", pad_token_id=0,
        architectures=["LongcatFlashNgramForCausalLM"],
    ).save_pretrained(folder)  # fmt: skip
    return str(folder)
