# A trainer in NVIDIA's PyTorch image, with its data and its results on shared storage.
# The nodes have to allow /data and /scratch as mounts.
apiVersion: spillway/v1
kind: Job
metadata:
  name: in-an-image
spec:
  resources:
    gpus: {count: 8}
  time: {limit: 12h}
  run:
    image: nvcr.io/nvidia/pytorch:25.10-py3
    mounts: ["/data/corpus:/data:ro", "/scratch/vision:/out"]
    workdir: /out
    command: [torchrun, train.py, --data, /data]
