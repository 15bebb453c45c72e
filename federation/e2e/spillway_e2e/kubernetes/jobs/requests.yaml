# A job may use more memory than it requests.
apiVersion: batch/v1
kind: Job
metadata: {name: requests}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      nodeSelector: {kubernetes.io/os: linux}
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [sh, -c, dd if=/dev/zero bs=400M count=1 2>/dev/null | wc -c]
          resources:
            requests: {cpu: 50m, memory: 32Mi, ephemeral-storage: 100Mi}
            limits: {nvidia.com/gpu: 1}
