# It runs twice.
apiVersion: batch/v1
kind: Job
metadata:
  name: failing
spec:
  backoffLimit: 1
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [sh, -c]
          args: ["echo trying; echo again >/dev/stdout; exit 3"]
