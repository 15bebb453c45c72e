about: A host needs the GPUs that it has lent while the link to their home is cut.
sites:
  berlin: {controllers: 1, nodes: 1, gpus: 1}
  giga: {controllers: 3, nodes: 2, gpus: 4, lends: true}
load:
  - {site: berlin, jobs: 2, gpus: 4, runs: 25s, saves: 8s}
  - {site: giga, only: giga, jobs: 1, nodes: 2, gpus: 4, runs: 2s, from: 6s, startsWithin: 11s}
faults:
  - {at: 5s, for: 14s, cut: {from: berlin, to: giga}}
heals: 150s
