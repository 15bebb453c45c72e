about: A site of 800 hollow nodes loses its leader, a node, all controllers, and the link to all nodes.
sites:
  berlin: {controllers: 1, nodes: 1, gpus: 2}
  giga: {controllers: 3, nodes: 800, gpus: 2, lends: true, hollow: true}
terms: {nodeLease: 20s, loan: 60s}
load:
  - {site: giga, jobs: 100, gpus: 2, nodes: 4, runs: 15s, every: 1s}
  - {site: berlin, jobs: 20, gpus: 2, runs: 15s, every: 5s}
faults:
  - {at: 10s, for: 5s, kill: giga/leader}
  - {at: 25s, for: 5s, powerOff: giga/node}
  - {at: 40s, for: 2s, kill: giga/controllers}
  - {at: 65s, for: 30s, cut: {from: giga/nodes, to: giga/controllers}}
heals: 120s
