# A part of a claim, read-only.
apiVersion: batch/v1
kind: Job
metadata:
  name: claim
spec:
  template:
    spec:
      restartPolicy: Never
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data}
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [sh, -c, "cat /data/corpus; touch /data/new 2>/dev/null || echo read-only"]
          volumeMounts:
            - {name: data, mountPath: /data, subPath: sets, readOnly: true}
