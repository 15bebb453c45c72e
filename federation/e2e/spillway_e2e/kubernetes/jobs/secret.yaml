# Variables and files from a Secret and a ConfigMap.
apiVersion: batch/v1
kind: Job
metadata:
  name: secret
spec:
  template:
    spec:
      restartPolicy: Never
      volumes:
        - name: keys
          secret: {secretName: hub, defaultMode: 0440, items: [{key: token, path: hub/token}]}
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [sh, -c, 'echo "$0 $URL $SET_RATE"; cat /keys/hub/token; echo; stat -Lc %a /keys/hub/token', "$(TOKEN)"]
          envFrom:
            - {prefix: SET_, configMapRef: {name: settings}}
          env:
            - {name: TOKEN, valueFrom: {secretKeyRef: {name: hub, key: token}}}
            - {name: URL, value: "https://$(TOKEN)@hub/$(SET_RATE)"}
          volumeMounts:
            - {name: keys, mountPath: /keys, readOnly: true}
