"""A tiny LLaVA with random weights, and prompts with a picture."""

from vllm_models import SIZES

IMAGE_TOKEN = 300
# In blocks of 32 tokens: the full blocks before the picture, and all full blocks.
BEFORE, WHOLE = 32, 288


def write_llava(folder):
    import tokenizers
    import torch
    import transformers as hf
    from safetensors.torch import load_file, save_file

    words = {f"w{i}": i for i in range(320) if i != IMAGE_TOKEN} | {"<image>": IMAGE_TOKEN}
    plain = tokenizers.Tokenizer(tokenizers.models.WordLevel(words, unk_token="w0"))
    plain.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    tokenizer = hf.PreTrainedTokenizerFast(
        tokenizer_object=plain, extra_special_tokens={"image_token": "<image>"}
    )
    pictures = hf.CLIPImageProcessor(size={"shortest_edge": 64}, crop_size=64)
    hf.LlavaProcessor(
        pictures, tokenizer, patch_size=4, vision_feature_select_strategy="default",
        num_additional_image_tokens=1,
    ).save_pretrained(folder)  # fmt: skip
    eyes = hf.CLIPVisionConfig(
        hidden_size=64, intermediate_size=64, num_hidden_layers=2, num_attention_heads=2,
        image_size=64, patch_size=4,
    )  # fmt: skip
    text = hf.Qwen3Config(**SIZES, num_hidden_layers=2, num_key_value_heads=2, head_dim=32)
    text.architectures = ["Qwen3ForCausalLM"]
    torch.manual_seed(1)
    config = hf.LlavaConfig(
        vision_config=eyes, text_config=text, image_token_index=IMAGE_TOKEN, image_seq_length=256
    )
    hf.LlavaForConditionalGeneration(config).save_pretrained(folder)
    weights = load_file(file := folder / "model.safetensors")
    tower = "vision_tower.vision_model."  # the names of published checkpoints
    if not any(tower in name for name in weights):
        weights = {name.replace("vision_tower.", tower): each for name, each in weights.items()}
        save_file(weights, file)
    return str(folder)


def picture(colour, uuid=None, **more):
    from PIL import Image

    words = [f"w{3 + 37 * i % 250}" for i in range(62)]
    return {
        "prompt": " ".join([*words[:40], "<image>", *words[40:]]),
        "multi_modal_data": {"image": Image.new("RGB", (64, 64), colour)},
        **({"multi_modal_uuids": {"image": [uuid]}} if uuid else {}),
        **more,
    }
