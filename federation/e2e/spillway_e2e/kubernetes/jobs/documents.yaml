# A ConfigMap of the file provides a script and variables.
---
apiVersion: v1
kind: ConfigMap
metadata: {name: documents}
data:
  RATE: "0.1"
  PRICE: $$5 $(RATE)
  STEPS: "10"
  script: |
    #!/bin/sh
    echo "$1 $RATE $PRICE $STEPS"
    stat -Lc %a "$0"
---
---
apiVersion: v1
kind: Service
metadata: {name: board}
spec: {ports: [{port: 6006}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: documents}
spec:
  template:
    spec:
      restartPolicy: Never
      volumes:
        - {name: code, configMap: {name: documents, defaultMode: 0755}}
      containers:
        - name: main
          image: lab.test/busybox:1
          command: [/code/script, $(RATE)]
          envFrom: [{configMapRef: {name: documents}}]
          env: [{name: STEPS, value: $(STEPS)00}]
          volumeMounts: [{name: code, mountPath: /code}]
---
