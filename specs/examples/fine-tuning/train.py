"""Fine-tunes a small encoder on data/train.csv, which has the columns `text` and `label`."""

import csv
import os
import random
import signal
import sys
import threading
from pathlib import Path

import torch
from transformers import AutoModelForSequenceClassification, AutoTokenizer

BASE = "sentence-transformers/all-MiniLM-L6-v2"
STEPS = int(os.environ.get("STEPS", "100"))
CHECKPOINT = Path("ckpt/state.pt")

with open("data/train.csv", newline="") as file:
    rows = list(csv.DictReader(file))
labels = sorted({row["label"] for row in rows})
device = "cuda" if torch.cuda.is_available() else "cpu"
tokenizer = AutoTokenizer.from_pretrained(BASE)
model = AutoModelForSequenceClassification.from_pretrained(BASE, id2label=dict(enumerate(labels))).to(device)
model.base_model.embeddings.requires_grad_(False)
optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)

first_step = 0
if CHECKPOINT.exists():
    state = torch.load(CHECKPOINT, map_location=device)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    first_step = state["step"]

stopped = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopped.set())
print(f"starts with step {first_step} at {os.environ['SPILLWAY_SITE']}")
model.train()
for step in range(first_step, STEPS):
    if stopped.is_set():
        CHECKPOINT.parent.mkdir(exist_ok=True)
        torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, CHECKPOINT)
        Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch()
        sys.exit(f"saved step {step}")
    batch = random.Random(step).choices(rows, k=8)
    texts = tokenizer([row["text"] for row in batch], padding=True, truncation=True, return_tensors="pt")
    targets = torch.tensor([labels.index(row["label"]) for row in batch])
    loss = model(**texts.to(device), labels=targets.to(device)).loss
    loss.backward()
    optimizer.step()
    optimizer.zero_grad()
    print(f"step {step}: loss {loss.item():.3f}")

model.save_pretrained("model")
tokenizer.save_pretrained("model")
