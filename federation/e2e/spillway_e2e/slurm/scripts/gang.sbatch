#!/bin/bash
#SBATCH --nodes=2
#SBATCH --gres=gpu:2
#SBATCH --ntasks-per-node=1
mapfile -t hosts < <(scontrol show hostnames "$SLURM_JOB_NODELIST")
echo "${#hosts[@]} hosts, $SLURM_GPUS_ON_NODE GPUs on the first"
export EXPORTED=yes
mkdir inner && cd inner || exit
srun -l sh -c 'echo "node $SLURM_NODEID of $SLURM_NNODES, $EXPORTED, ${PWD##*/}, $(echo "$CUDA_VISIBLE_DEVICES" | tr , "\n" | wc -l) GPUs"'
echo "$(srun hostname | sort -u | wc -l) machines"
[ "$(srun -N1 -n1 -w "${hosts[1]}" hostname)" != "$(hostname)" ] && echo "-w selects the second node"
