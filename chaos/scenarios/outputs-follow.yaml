about: Jobs that append to an output are recalled from a host, and then lose a node at home.
sites:
  berlin: {controllers: 1, nodes: 2, gpus: 1, stores: true}
  giga: {controllers: 1, nodes: 1, gpus: 2, stores: true, lends: true}
load:
  - {site: berlin, jobs: 4, gpus: 1, runs: 20s, files: true, checkpoints: 1s}
  # The host's own job recalls both guests.
  - {site: giga, only: giga, jobs: 1, gpus: 2, runs: 3s, from: 7s}
faults:
  - {at: 14s, for: 10s, powerOff: berlin/node}
heals: 150s
