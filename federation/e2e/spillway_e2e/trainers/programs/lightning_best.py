"""Lightning with its default logger and its best model in the folder $LOGS. Its first save is its best model."""

import os
import time
from pathlib import Path
from typing import Any

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint


class Model(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.layer = torch.nn.Linear(8, 1)

    def on_train_start(self) -> None:
        print(f"starts at step {self.global_step}", flush=True)

    def training_step(self, batch: list[torch.Tensor]) -> torch.Tensor:
        time.sleep(0.05)
        self.log("error", float(self.global_step))
        return torch.square(self.layer(batch[0])).mean()

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.SGD(self.parameters(), lr=0.1)


class AnnouncedCheckpoint(ModelCheckpoint):
    def on_train_batch_end(self, trainer: lightning.Trainer, *arguments: Any, **keywords: Any) -> None:
        super().on_train_batch_end(trainer, *arguments, **keywords)
        if trainer.global_step % 20 == 0:
            Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch()
            print(f"saved step {trainer.global_step}", flush=True)
        trainer.should_stop = os.environ["SPILLWAY_EPOCH"] == os.environ["LAST_ATTEMPT"]


logs = os.environ["LOGS"]
best = ModelCheckpoint(logs, monitor="error", every_n_train_steps=20)
last = AnnouncedCheckpoint("ckpt", every_n_train_steps=20, save_top_k=0, save_last=True)
trainer = lightning.Trainer(
    default_root_dir=logs, max_epochs=-1, callbacks=[best, last], log_every_n_steps=1, enable_progress_bar=False
)
data = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(torch.randn(800, 8)), batch_size=4)
trainer.fit(Model(), data, ckpt_path="ckpt/last.ckpt" if Path("ckpt/last.ckpt").exists() else None)
Path("best").write_text(f"{torch.load(best.best_model_path, weights_only=False)['global_step']}\n")
