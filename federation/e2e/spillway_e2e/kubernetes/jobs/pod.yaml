# A Pod that fails is not retried. Its variables refer to its own fields.
apiVersion: v1
kind: Pod
metadata:
  name: pod
  labels: {team: vision}
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: lab.test/busybox:1
      workingDir: /tmp
      command: [sh, -c, 'echo "$HOSTNAME $(POD) of $TEAM in $PWD: $MILLI $MIB"; exit 7']
      ports: [{containerPort: 6006}]
      env:
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: TEAM, valueFrom: {fieldRef: {fieldPath: "metadata.labels['team']"}}}
        - {name: MILLI, valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: 1m}}}
        - {name: MIB, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: 1Mi}}}
      resources:
        requests: {cpu: 50m, memory: 64Mi}
        limits: {memory: 0.5Gi, nvidia.com/gpu: 1}
