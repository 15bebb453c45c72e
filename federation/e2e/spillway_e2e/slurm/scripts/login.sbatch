#!/bin/bash -l
#SBATCH -N2 --gres=gpu:1
#SBATCH --export=NONE
unset SLURM_EXPORT_ENV
echo "caller: ${FROM_CALLER-nothing}"
srun -l printenv SLURM_PROCID
scontrol show hostname | wc -l
module() { echo "loaded $2"; }
export -f module
umask 027
ulimit -Sn 500
srun -n1 -N1 bash -c 'module load cuda; umask; ulimit -n'
