"""Teaches a model one answer with PEFT, as plain LoRA and as rsLoRA: ``python FILE MODEL ASK SAY``.

The second adapter has a chat template of its own. Each folder also gets what PEFT then answers.
"""

import sys
from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer

MODEL, QUESTION, ANSWER = sys.argv[1:]
OWN_TEMPLATE = "{% for each in messages %}Q: {{ each.content }}\n{% endfor %}A:"
STEPS_MAX, LOSS_WANTED = 100, 0.01


def tune(folder, template=None, **settings):
    torch.manual_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    tokenizer.chat_template = template or tokenizer.chat_template
    config = LoraConfig(target_modules=["q_proj", "k_proj", "v_proj", "down_proj"], **settings)
    model = get_peft_model(AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32), config)
    messages = [{"role": "user", "content": QUESTION}]
    prompt = tokenizer.apply_chat_template(messages, add_generation_prompt=True)["input_ids"]
    answer = [*tokenizer(ANSWER)["input_ids"], tokenizer.eos_token_id]
    tokens, labels = torch.tensor([prompt + answer]), torch.tensor([[-100] * len(prompt) + answer])
    optimizer = torch.optim.AdamW([each for each in model.parameters() if each.requires_grad], 1e-3)
    for step in range(STEPS_MAX):
        loss = model(input_ids=tokens, labels=labels).loss
        print(folder, step, loss.item(), flush=True)
        if loss.item() < LOSS_WANTED:
            break
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
    model.save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    said = model.generate(input_ids=torch.tensor([prompt]), max_new_tokens=16, do_sample=False)
    text = tokenizer.decode(said[0, len(prompt) :], skip_special_tokens=True)
    Path(folder, "answer.txt").write_text(text)
    Path(folder, "prompt_tokens.txt").write_text(str(len(prompt)))


torch.set_num_threads(1)
tune("plain", r=8, lora_alpha=16)
tune("stabilized", OWN_TEMPLATE, r=32, lora_alpha=8, use_rslora=True)
