#!/bin/sh
# Stands in for a training run. It trains until it is stopped, and saves a checkpoint then.
# After a restart it trains five more steps.
set -eu
record() { echo "training $* epoch=$SPILLWAY_EPOCH site=$SPILLWAY_SITE" >>"$WITNESS"; }

read -r rate <data.txt
mkdir -p ckpt results
step=0 model=0 last=1000000 stopping=no
if [ -f ckpt/state ]; then
  read -r step model <ckpt/state
  last=$((step + 5))
  echo "resumed at $SPILLWAY_SITE from the checkpoint of step $step"
fi

trap 'stopping=yes' TERM
record start
while [ "$step" -lt "$last" ] && [ "$stopping" = no ]; do
  step=$((step + 1))
  model=$((model + rate * step))
  record "step=$step"
  sleep 0.2 || true
done
record end

if [ "$stopping" = yes ]; then
  echo "$step $model" >ckpt/state
  touch "$SPILLWAY_CHECKPOINT_FILE"
  exit 143
fi
echo "$model" >results/model
echo "finished at $SPILLWAY_SITE after step $step"
