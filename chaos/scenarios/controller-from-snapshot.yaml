about: The machine of a site's only controller is put back to an earlier snapshot, and the nodes go on as they are.
sites:
  berlin: {controllers: 1, nodes: 1, gpus: 8}
load:
  - {site: berlin, jobs: 1, gpus: 1, runs: 25s}
  - {site: berlin, jobs: 10, gpus: 1, runs: 100ms, from: 5s, every: 300ms, mayBeLost: true}
  - {site: berlin, jobs: 4, gpus: 1, runs: 1s, from: 13s, every: 1s}
faults:
  - {at: 2s, for: 8s, rollBack: berlin/controllers}
