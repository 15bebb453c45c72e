about: Each of a site's three machines in turn is lost with its disk and replaced, under checkpointing, spilled and ended jobs.
sites:
  berlin: {controllers: 3, nodes: 3, gpus: 1, stores: true}
  giga: {controllers: 1, nodes: 1, gpus: 2, stores: true, lends: true}
load:
  # These end before the first loss.
  - {site: berlin, jobs: 3, gpus: 1, runs: 2s, files: true, only: berlin}
  - {site: berlin, jobs: 3, gpus: 1, runs: 3m, files: true, checkpoints: 5s, from: 4s, only: berlin}
  - {site: berlin, jobs: 1, gpus: 1, runs: 3m, files: true, checkpoints: 5s, only: giga}
  # These start and end one by one during the losses.
  - {site: berlin, jobs: 8, gpus: 1, runs: 10s, files: true, from: 4s, only: giga}
faults:
  - {at: 25s, for: 12s, replace: berlin/controllers}
  # The spilled job needs its checkpoint, too.
  - {at: 70s, for: 1s, reinstall: giga/node}
heals: 5m
