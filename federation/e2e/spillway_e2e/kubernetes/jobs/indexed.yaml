# Each element gets its index.
apiVersion: batch/v1
kind: Job
metadata:
  name: indexed
spec:
  completionMode: Indexed
  completions: 3
  parallelism: 2
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [sh, -c, 'echo "shard $0 of $JOB_COMPLETION_INDEX in $PWD, $FROM_IMAGE"', "$(JOB_COMPLETION_INDEX)"]
          resources:
            limits: {nvidia.com/gpu: 1}
