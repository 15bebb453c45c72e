# Lightning saves and logs to `ckpt`, and the job continues from there on any node of any site.
apiVersion: spillway/v1
kind: Job
metadata:
  name: lightning
spec:
  outputs: [results]
  checkpoint: {path: ckpt}
  run:
    command: |
      cat >train.py <<'END'
      import os, pathlib, time
      import lightning, torch
      from lightning.pytorch.callbacks import ModelCheckpoint

      class Model(lightning.LightningModule):
          def __init__(self):
              super().__init__()
              self.layer = torch.nn.Linear(8, 1)

          def on_train_start(self):
              print(f"starts at step {self.global_step}", flush=True)

          def training_step(self, batch):
              time.sleep(0.1)
              return self.layer(batch).square().mean()

          def configure_optimizers(self):
              return torch.optim.SGD(self.parameters(), lr=0.1)

      class AnnouncedCheckpoint(ModelCheckpoint):
          def on_train_batch_end(self, trainer, *arguments):
              previous = self.best_model_path
              super().on_train_batch_end(trainer, *arguments)
              if trainer.is_global_zero and self.best_model_path != previous:
                  pathlib.Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch()

      trainer = lightning.Trainer(
          max_steps=200,
          callbacks=[AnnouncedCheckpoint("ckpt", every_n_train_steps=20)],
          default_root_dir="ckpt",
          enable_progress_bar=False,
      )
      last = max(pathlib.Path("ckpt").glob("*.ckpt"), key=os.path.getmtime, default=None)
      data = torch.utils.data.DataLoader(torch.randn(80, 8), batch_size=4)
      trainer.fit(Model(), data, ckpt_path=last)
      trainer.save_checkpoint("results/model.ckpt")
      END
      python train.py
