# The work of a guest of 1,024 GPUs at a host that recalls GPUs for its own jobs:
# federation simulate --scenario specs/examples/elastic/guest.yaml
#
# philly-week.csv is from Microsoft's Philly trace (Jeon et al., USENIX ATC 2019; CC-BY-4.0;
# github.com/msr-fiddle/philly-traces), by way of github.com/Rivendile/Muri. It has the jobs of two
# virtual clusters from 1 to 7 October 2017. Each job is cut to its part within that week.
apiVersion: spillway/v1
kind: Simulation
metadata:
  name: elastic-guest
spec:
  sites:
    - {name: home, nodes: 0, gpusPerNode: 8}
    - {name: host, nodes: 200, gpusPerNode: 8, recalls: true}
  workload:
    - jobs: guest.csv           # 128 nodes and a week of work
      elastic: {min: 64, step: 8}
      startUp: 5m               # the cost of each start and each change of size
      checkpoint: {every: 30m, save: 30s}
    - jobs: philly-week.csv
      home: host
  compare:
    - name: elastic
    - name: rigid
      policy: {resizing: false}
    - name: elastic, small host
      set: {host: 1408}
    - name: rigid, small host
      set: {host: 1408}
      policy: {resizing: false}
    - name: rigid, large host   # it never needs the guest's GPUs
      set: {host: 1792}
      policy: {resizing: false}
  look: 5m
