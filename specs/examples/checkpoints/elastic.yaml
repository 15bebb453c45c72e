# An elastic gang with FSDP. Each step has the same global batch at every size, so the job trains the
# same model on one node as on four.
apiVersion: spillway/v1
kind: Job
metadata:
  name: elastic
spec:
  replicas: {nodes: 4, min: 1}
  checkpoint: {path: ckpt, sharded: true}
  resume: {scope: federation, minRun: 10m}
  outputs: [results]
  time: {grace: 1m}
  run:
    command: |
      cat >train.py <<'END'
      import os, pathlib, shutil, signal, threading
      import torch
      import torch.distributed as dist
      import torch.distributed.checkpoint as dcp
      from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
      from torch.distributed.fsdp import fully_shard

      STEPS = 300
      SAVE_EVERY = 20
      GLOBAL_BATCH = 24

      stopping = threading.Event()
      signal.signal(signal.SIGTERM, lambda *_: stopping.set())
      device = "cuda" if torch.cuda.is_available() else "cpu"
      world = int(os.environ["WORLD_SIZE"])
      mesh = dist.init_device_mesh(device, (world,))
      rank = dist.get_rank()

      torch.manual_seed(0)
      inputs = torch.randn(STEPS * GLOBAL_BATCH, 16).to(device)
      targets = inputs[:, :4].sin()
      # The position in the data is the step. No rank has a position of its own.
      batches = torch.randperm(len(inputs)).view(STEPS, GLOBAL_BATCH)
      model = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 4))
      fully_shard(model, mesh=mesh)
      optimizer = torch.optim.AdamW(model.parameters(), lr=0.003)

      def state():
          return dict(zip(["model", "optimizer"], get_state_dict(model, optimizer)))

      def save(step):
          dcp.save(state(), checkpoint_id=f"ckpt/{step}")
          if os.environ["LOCAL_RANK"] == "0":
              for old in set(os.listdir("ckpt")) - {str(step)}:
                  shutil.rmtree(f"ckpt/{old}")
              pathlib.Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).write_text(str(step))
          dist.barrier()

      step = max((int(path.name) for path in pathlib.Path("ckpt").glob("*")), default=0)
      if step:
          saved = state()
          # This divides the shards of any size among the current ranks.
          dcp.load(saved, checkpoint_id=f"ckpt/{step}")
          set_state_dict(model, optimizer, model_state_dict=saved["model"], optim_state_dict=saved["optimizer"])
      print(f"starts at step {step} with {world} ranks")
      while step < STEPS:
          samples = batches[step, rank::world]
          loss = (model(inputs[samples]) - targets[samples]).square().sum() / GLOBAL_BATCH
          # FSDP averages the gradients of the ranks.
          (loss * world).backward()
          optimizer.step()
          optimizer.zero_grad()
          step += 1
          # The signal reaches the ranks at different times, but all must stop at the same step.
          sums = torch.tensor([loss.item(), stopping.is_set()], device=device)
          dist.all_reduce(sums)
          total_loss, stops = sums.tolist()
          print(f"step {step} loss {total_loss:.7f} samples {samples.tolist()}")
          if stops or step % SAVE_EVERY == 0:
              save(step)
          if stops:
              raise SystemExit(128 + signal.SIGTERM)
      weights = {name: value.full_tensor() for name, value in model.state_dict().items()}
      if rank == 0:
          torch.save(weights, "results/weights.pt")
      dist.destroy_process_group()
      END
      mkdir results
      torchrun train.py
