# JupyterLab. `job port-forward notebook 8888:MASTER_PORT` serves it at http://localhost:8888.
# `job logs notebook` shows the login token.
apiVersion: spillway/v1
kind: Job
metadata:
  name: notebook
spec:
  class: interactive
  time: {limit: 8h}
  resources:
    gpus: {count: 1}
  run:
    command: |
      jupyter lab --allow-root --no-browser --ip 0.0.0.0 --port $MASTER_PORT
