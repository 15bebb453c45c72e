# The job is the container with the GPU. The pod selects its node by a label.
apiVersion: v1
kind: Pod
metadata: {name: containers}
spec:
  restartPolicy: Never
  nodeSelector: {kubernetes.io/hostname: node2}
  volumes: [{name: shared, emptyDir: {}}]
  containers:
    - name: loader
      image: lab.test/busybox:1
      command: [sh, -c, echo batch >/shared/next]
      volumeMounts: [{name: shared, mountPath: /shared}]
    - name: main
      image: lab.test/busybox:1
      command: [sh, -c, 'until [ -s /in/next ]; do sleep 0.1; done; cat /in/next; echo "$NODE"']
      env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
      volumeMounts: [{name: shared, mountPath: /in}]
      resources:
        limits: {nvidia.com/gpu: 1}
