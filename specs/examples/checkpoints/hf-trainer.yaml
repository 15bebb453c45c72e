# Hugging Face's Trainer saves to `ckpt`, and the job continues from there on any node of any site.
apiVersion: spillway/v1
kind: Job
metadata:
  name: hf-trainer
spec:
  outputs: [results]
  checkpoint: {path: ckpt}
  run:
    command: |
      cat >train.py <<'END'
      import os, pathlib, time
      import torch
      from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments
      from transformers.trainer_utils import get_last_checkpoint

      class Announce(TrainerCallback):
          def on_train_begin(self, args, state, control, **_):
              print(f"starts at step {state.global_step}", flush=True)

          def on_step_end(self, args, state, control, **_):
              time.sleep(0.1)

          def on_save(self, args, state, control, **_):
              if state.is_world_process_zero:
                  pathlib.Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).touch()

      model = GPT2LMHeadModel(GPT2Config(vocab_size=100, n_embd=8, n_layer=1, n_head=1))
      data = [{"input_ids": row, "labels": row} for row in torch.randint(100, (64, 8))]
      args = TrainingArguments(
          "ckpt", max_steps=200, save_steps=20, save_total_limit=1, report_to=[],
          disable_tqdm=True, use_cpu=not torch.cuda.is_available(),
      )
      trainer = Trainer(model, args, train_dataset=data, callbacks=[Announce()])
      trainer.train(resume_from_checkpoint=get_last_checkpoint("ckpt"))
      trainer.save_model("results")
      END
      python train.py
