# References to earlier, later, unknown and escaped names.
apiVersion: batch/v1
kind: Job
metadata:
  name: references
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [echo]
          args: ["$(B)", "$(C)", "$$(A)", "$(PATH)", "$(date)", "$$"]
          env:
            - {name: A, value: one}
            - {name: B, value: "$(A)-$(C)-$$(A)"}
            - {name: C, value: "$(B)+two"}
