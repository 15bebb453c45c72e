#!/bin/bash
#SBATCH --array=1,4-8:2%3
#SBATCH --output=element-%A_%2a.out
#SBATCH -G 1
echo "index $SLURM_ARRAY_TASK_ID of $SLURM_ARRAY_TASK_COUNT"
[ -e "element-${SLURM_ARRAY_JOB_ID}_0$SLURM_ARRAY_TASK_ID.out" ] && echo "the file has its numbers"
exit $((SLURM_ARRAY_TASK_ID == 6))
