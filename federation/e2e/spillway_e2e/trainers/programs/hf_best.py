"""Hugging Face's Trainer with TensorBoard events in the folder $LOGS. Its first save is its best model."""

import json
import os
import time
from pathlib import Path
from typing import Any

import torch
from transformers import (
    GPT2Config,
    GPT2LMHeadModel,
    Trainer,
    TrainerCallback,
    TrainerControl,
    TrainerState,
    TrainingArguments,
)


class Announce(TrainerCallback):
    def on_train_begin(self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        print(f"starts at step {state.global_step}", flush=True)

    def on_step_end(self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        time.sleep(0.05)
        control.should_training_stop = os.environ["SPILLWAY_EPOCH"] == os.environ["LAST_ATTEMPT"]

    def on_save(self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch()
        print(f"saved step {state.global_step}", flush=True)


def metrics(_: object) -> dict[str, float]:
    return {"error": trainer.state.global_step}


os.environ["TENSORBOARD_LOGGING_DIR"] = os.path.join(os.environ["LOGS"], "runs")
model = GPT2LMHeadModel(GPT2Config(vocab_size=100, n_embd=8, n_layer=1, n_head=1))
data = [{"input_ids": row, "labels": row} for row in torch.randint(100, (64, 8))]
arguments = TrainingArguments(
    os.path.abspath("ckpt"),
    max_steps=100_000,
    logging_steps=1,
    report_to="tensorboard",
    eval_strategy="steps",
    eval_steps=20,
    save_steps=20,
    save_total_limit=2,
    load_best_model_at_end=True,
    metric_for_best_model="error",
    greater_is_better=False,
    disable_tqdm=True,
    use_cpu=True,
)
trainer = Trainer(
    model, arguments, train_dataset=data, eval_dataset=data[:4], compute_metrics=metrics, callbacks=[Announce()]
)
trainer.train(resume_from_checkpoint=os.environ["SPILLWAY_EPOCH"] != "1")
best = json.loads(Path(str(trainer.state.best_model_checkpoint), "trainer_state.json").read_text())
Path("best").write_text(f"{best['global_step']}\n")
