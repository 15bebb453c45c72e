# What would next winter be like? Jobs of a file on sites that are made up, with the planner of the
# controllers, in virtual time: federation simulate --scenario specs/examples/what-if.yaml
# Files are looked for from where this one lies. Most fields may be left out. Those for failures
# and checkpoints are in failures/large-run.yaml.
apiVersion: spillway/v1
kind: Simulation
metadata:
  name: next-winter
spec:
  sites:
    - name: berlin
      nodes: 8
      gpusPerNode: 8
      gpuClass: b200            # if any site says what it has, what jobs ask for counts
      lend: []                  # nothing; all GPUs, to everybody, if left out
      busy: 12%                 # GPUs that are taken for good: a number, or a part
      layout: {nodesPerRack: 4, nodesPerHall: 8}       # and nodesPerDomain: one NVLink fabric
      power: {wattsPerGpu: 850, pue: 1.3}              # of a GPU with its part of the node; cooling
    - name: gigafactory
      nodes: 32
      gpusPerNode: 8
      gpuClass: b200
      lend:                     # the first rule that fits a home decides
        - {to: berlin, gpus: 50%, keepFree: 16}
      power: {pue: 1.1, kgCo2PerKwh: 0.05}             # and eurPerKwh, where `prices` has none
  workload:                     # a file may be named more than once
    - jobs: ../../federation/replay/tests/samples/jobs.csv
      home: berlin              # the first site if left out
      load: 1.2                 # copies of each job, in the mean
      gpusMax: 8                # and gpusMin; only: [TENANT, …]; from and to, in seconds of the file
    - jobs: ../../federation/replay/tests/samples/jobs.csv
      home: berlin
      gpusMin: 9
      shift: 1h                 # these come later
      priority: 60              # 0 to 100; 50 if left out
      preemptible: false        # true if left out
      together: {same: rack, how: prefer}              # gangs of several nodes; or hall, domain; require
  prices: ../../federation/replay/tests/samples/prices.csv
  look: 30s                     # waiting jobs and idle grants are looked at this often
  seed: 1                       # for copies and their times
  policy:                       # of all cases
    spill: true
    spillAfter: 0s              # how long a job waits at home before it may leave
    patience: 7d                # how long a job is passed over before nodes are kept for it
    preemption: true
  compare:                      # each case changes some of it; without this list there is one case
    - name: as it is
    - name: nobody leaves
      policy: {spill: false}
    - name: after ten minutes
      policy: {spillAfter: 10m}
    - name: a quota
      policy:
        quota:                  # GPUs of an account: a tenant's name
          lab: {guaranteed: 8, max: 32}
    - name: half the gigafactory, more load
      set: {gigafactory: 128, load(berlin): 1.5}       # as in --sweep
