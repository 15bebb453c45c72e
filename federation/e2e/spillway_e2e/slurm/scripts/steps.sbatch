#!/bin/bash
#SBATCH --nodes=2 --ntasks=2 --gpus-per-task=1
# Each step waits for the other one, so they must run at the same time.
meet='hostname >"$1.host"; until [ -s "$2.host" ]; do sleep 0.1; done; echo "$1 has met $2"; exit "$3"'
srun -N1 -n1 --exact sh -c "$meet" - left right 0 &
left=$!
srun -N1 -n1 --exact sh -c "$meet" - right left 4 &
wait $!
echo "right: $?"
wait $left
echo "left: $?, on $(sort -u ./*.host | wc -l) nodes"
srun -N1 -n1 seq 300000 2>/dev/null | head -n 1
srun --jobid "$SLURM_JOB_ID" --wait=1 sh -c '[ "$SLURM_PROCID" = 1 ] && exit 7; exec sleep 600' 2>/dev/null || echo "--wait ends the step"
