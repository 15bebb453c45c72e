# The goodput of a run on 16,384 GPUs, where a node fails about every two hours:
# federation simulate --scenario specs/examples/failures/large-run.yaml
apiVersion: spillway/v1
kind: Simulation
metadata:
  name: large-run
spec:
  sites:
    - {name: gigafactory, nodes: 2112, gpusPerNode: 8}
  workload:
    - jobs: jobs.csv            # 2,048 nodes and 28 days of work, which take about 30 days
      only: [pretrain]
      startUp: 120s             # of each attempt
      checkpoint: {every: 300s, save: 10s}
    - jobs: jobs.csv            # preemptible jobs of the same priority fill the other 64 nodes
      only: [others]
      load: 64
  failures:                     # a case of `compare` may have its own
    rate: 6.5                   # per 1,000 node-days
    repair: 1d
    fence: 30s                  # without it, jobs wait for the node's lease
  look: 5m
