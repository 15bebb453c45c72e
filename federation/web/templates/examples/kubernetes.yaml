apiVersion: batch/v1
kind: Job
metadata:
  name: container
spec:
  template:
    spec:
      containers:
        - name: main
          image: ubuntu:24.04
          command: [nvidia-smi, -L]
          resources:
            limits:
              nvidia.com/gpu: 1
