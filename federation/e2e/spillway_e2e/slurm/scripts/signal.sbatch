#!/bin/bash
#SBATCH --time=2
#SBATCH --signal=B:USR1@112
#SBATCH --gpus=1
trap 'echo "warned of the time limit"; kill $!; exit 5' USR1
sleep 600 &
wait
