"""SmolLM2 as a GGUF file, made without llama.cpp's converter, which needs PyTorch.

``small_gguf`` runs this file as a program, with the packages that it has installed for it.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

PACKAGES = ("gguf==0.17.1",)


def small_gguf():
    """Return the path of the file, which is made once on each machine."""
    from huggingface_hub import snapshot_download

    from tests.kept import kept
    from tests.model_lab import SMOL

    def make(top):
        install = [sys.executable, "-m", "pip", "install", "--quiet", "--target", top / "packages"]
        subprocess.run([*install, *PACKAGES], check=True, timeout=900)
        snapshot_download(SMOL, local_dir=top / "hub", allow_patterns=["*.json", "*.safetensors"])
        env = {**os.environ, "PYTHONPATH": str(top / "packages")}
        convert = [sys.executable, __file__, top / "hub", top / "smol.gguf"]
        subprocess.run(convert, env=env, check=True, timeout=900)
        subprocess.run(["rm", "-r", top / "packages", top / "hub"], check=True)

    return kept("small-gguf", (SMOL, PACKAGES), make) / "smol.gguf"


def tensors_of(path):
    """Yield the name and the values of each bfloat16 tensor of a safetensors file."""
    import numpy as np

    with path.open("rb") as file:
        header = json.loads(file.read(int.from_bytes(file.read(8), "little")))
        start = file.tell()
    header.pop("__metadata__", None)
    for name, tensor in header.items():
        assert tensor["dtype"] == "BF16", tensor
        halves = np.memmap(path, "<u2", "r", start + tensor["data_offsets"][0], (*tensor["shape"],))
        yield name, (np.array(halves, "<u4") << 16).view("<f4")


def write_gguf(folder, target):
    import gguf

    config = json.loads((folder / "config.json").read_text())
    heads = {"q_proj": config["num_attention_heads"], "k_proj": config["num_key_value_heads"]}
    writer = gguf.GGUFWriter(target, "llama")
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(heads["q_proj"])
    writer.add_head_count_kv(heads["k_proj"])
    writer.add_rope_freq_base(config["rope_theta"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])

    tokenizer = json.loads((folder / "tokenizer.json").read_text())
    tokens = sorted(tokenizer["model"]["vocab"], key=tokenizer["model"]["vocab"].get)
    special = {each["content"] for each in tokenizer["added_tokens"]}
    kinds = gguf.TokenType
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types([kinds.CONTROL if each in special else kinds.NORMAL for each in tokens])
    gguf.SpecialVocab(folder, load_merges=True).add_to_gguf(writer)

    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    eight_bits = gguf.GGMLQuantizationType.Q8_0
    for name, values in tensors_of(folder / "model.safetensors"):
        own_name, rows = names.get_name(name, try_suffixes=(".weight",)), values
        if count := heads.get(name.split(".")[-2]):
            # Transformers rotates the two halves of a head, and llama.cpp its neighbouring rows.
            rows = (
                values.reshape(count, 2, -1, values.shape[1]).swapaxes(1, 2).reshape(values.shape)
            )
        if rows.ndim == 1:
            writer.add_tensor(own_name, rows)
        else:
            writer.add_tensor(own_name, gguf.quantize(rows, eight_bits), raw_dtype=eight_bits)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


if __name__ == "__main__":
    write_gguf(Path(sys.argv[1]), sys.argv[2])
