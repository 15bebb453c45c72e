about: A gang that saves checkpoints loses a node at a full site, while younger jobs wait for its other nodes.
sites:
  berlin: {controllers: 1, nodes: 5, gpus: 1}
load:
  # It may wait for the node's lease, 2 % of it, and 10 s.
  - {site: berlin, jobs: 1, gpus: 1, nodes: 4, runs: 12s, checkpoints: 1s, fallsTogether: true, restartsWithin: 16120ms}
  - {site: berlin, jobs: 4, gpus: 1, runs: 30s, checkpoints: 1s, from: 2s}
faults:
  - {at: 6s, for: 30s, powerOff: berlin/node}
