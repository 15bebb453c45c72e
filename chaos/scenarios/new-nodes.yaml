# Programs of `cargo build` are too slow for it on two processors: take those of a release build.
about: A hall is switched on, and hundreds of new nodes enrol within a few seconds.
sites:
  berlin: {controllers: 3, nodes: 1, gpus: 4}
load:
  - {site: berlin, jobs: 10, gpus: 1, runs: 3s, every: 3s}
faults:
  - {at: 2s, for: 90s, newNodes: {site: berlin, count: 300}}
within: {undisturbed: true}
