# With torch.distributed.checkpoint, every node saves its own part. No file system is shared.
apiVersion: spillway/v1
kind: Job
metadata:
  name: sharded
spec:
  replicas: {nodes: 2}
  outputs: [results]
  checkpoint: {path: ckpt, sharded: true}
  run:
    command: |
      cat >train.py <<'END'
      import os, pathlib, shutil, time
      import torch
      import torch.distributed as dist
      import torch.distributed.checkpoint as dcp
      from torch.distributed.tensor import Shard, init_device_mesh, zeros

      device = "cuda" if torch.cuda.is_available() else "cpu"
      mesh = init_device_mesh(device, (int(os.environ["WORLD_SIZE"]),))
      state = {"weights": zeros(1024, device_mesh=mesh, placements=[Shard(0)])}
      step = max((int(path.name) for path in pathlib.Path("ckpt").glob("*")), default=0)
      if step:
          dcp.load(state, checkpoint_id=f"ckpt/{step}")
      print(f"starts at step {step}", flush=True)
      while step < 200:
          time.sleep(0.1)
          state["weights"] += 1
          step += 1
          if step % 20 == 0:
              # This returns when all ranks have saved.
              dcp.save(state, checkpoint_id=f"ckpt/{step}")
              if os.environ["LOCAL_RANK"] == "0":
                  shutil.rmtree(f"ckpt/{step - 20}", ignore_errors=True)
                  pathlib.Path(os.environ["SPILLWAY_CHECKPOINT_FILE"]).write_text(str(step))
      weights = state["weights"].full_tensor()
      assert (weights == step).all()
      if dist.get_rank() == 0:
          torch.save(weights, "results/weights.pt")
      dist.destroy_process_group()
      END
      mkdir results
      torchrun train.py
