# An init container prepares a volume, and neither container runs as root.
apiVersion: batch/v1
kind: Job
metadata: {name: prepared}
spec:
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsUser: 1234, runAsGroup: 2345, fsGroup: 3456}
      volumes: [{name: data, emptyDir: {}}]
      initContainers:
        - name: download
          image: lab.test/busybox:1
          command: [sh, -c, echo weights >/out/model]
          volumeMounts: [{name: data, mountPath: /out}]
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [sh, -c, 'id; cat /data/model; stat -c %u:%g /data/model']
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /data}]
