# Anchors, merge keys, repeated keys and variables, and the booleans of YAML 1.1.
apiVersion: batch/v1
kind: Job
metadata: {name: syntax}
spec:
  suspend: no
  completions: 1.0
  template:
    spec:
      restartPolicy: Never
      hostNetwork: off
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [echo, replaced]
          command: [sh, -c, 'echo "$A $B $C $D $E [$F] $RANK"']
          env:
            - &first {name: A, value: one}
            - {<<: *first, name: B}
            - {value: replaced, <<: *first, name: C}
            - {name: D, value: $(A) $(E) $$(A)}
            - {name: A, value: two}
            - {name: E, value: 2027-01-01}
            - {name: F}
            - {name: RANK, value: "5"}
