# An empty directory hides the files of the image.
apiVersion: batch/v1
kind: Job
metadata:
  name: scratch
spec:
  template:
    spec:
      restartPolicy: Never
      volumes:
        - {name: scratch, emptyDir: {}}
        - {name: shared, emptyDir: {medium: Memory, sizeLimit: 64Mi}}
      containers:
        - name: main
          image: lab.test/busybox:1
          workingDir: /app/run
          command: [sh, -c, 'ls -A /srv | wc -l; echo a >/srv/a && echo b >/dev/shm/b && cat /srv/a /dev/shm/b; pwd']
          resources:
            requests: {cpu: 100m, memory: 200M}
          volumeMounts:
            - {name: scratch, mountPath: /srv}
            - {name: shared, mountPath: /dev/shm}
