#!/bin/sh
# The demo's stand-in for real programs: `serve`, `train SECONDS`, or `fail SECONDS`.
set -eu

if [ "$1" = serve ]; then
    while :; do
        printf '\033[32mINFO\033[0m %s is serving on %s\n' "$SPILLWAY_JOB_NAME" "$SPILLWAY_NODE"
        sleep 10
    done
fi

steps=$2
mkdir -p results
printf '\033[1mTraining\033[0m on %s at %s\n' "$SPILLWAY_NODE" "$SPILLWAY_SITE"
step=1
while [ "$step" -le "$steps" ]; do
    loss=$((2000 / (step + 4)))
    bar=$(printf "%$((30 * step / steps))s" '' | tr ' ' '#')
    printf '\r\033[36m[%-30s]\033[0m step %d of %d' "$bar" "$step" "$steps"
    if [ $((step % 10)) -eq 0 ]; then
        printf '\r\033[Kstep %d: loss \033[33m0.%03d\033[0m\n' "$step" "$loss"
        printf '%d,0.%03d\n' "$step" "$loss" >>results/loss.csv
    fi
    step=$((step + 1))
    sleep 1
done
if [ "$1" = fail ]; then
    printf '\033[31mValueError\033[0m: the loss is not a number after step %d\n' "$steps" >&2
    exit 1
fi
printf '\r\033[K\033[32mDone.\033[0m\n'
