#!/bin/sh
# Stands in for a gang that trains until it is stopped. Rank 0 then saves a checkpoint, from which
# all ranks of the next attempt continue.
set -eu
if [ "$SPILLWAY_EPOCH" -gt 1 ]; then
  read -r step <ckpt
  echo "resumed from the checkpoint of step $step"
  exec sleep 1
fi

step=0 stopping=no
trap 'stopping=yes' TERM
while [ "$stopping" = no ]; do
  step=$((step + 1))
  [ "$step" != 5 ] || echo "gang $RANK $SPILLWAY_GPUS" >>"$WITNESS"
  sleep 0.2 || true
done
if [ "$RANK" = 0 ]; then
  echo "$step" >ckpt
  touch "$SPILLWAY_CHECKPOINT_FILE"
fi
