#!/bin/bash
# Calls Slurm's commands, and prints their output and exit codes with a letter for each job's number.

submit() { sbatch --parsable --partition=gpu --account=vision --mem=100M "$@" 2>/dev/null; }

await() { until sacct -XnP -j "$1" -o State | grep -q "$2"; do sleep 1; done; }

# Spillway's numbers are longer, and widen their column.
show() {
    { echo "\$ $*"; "$@" 2>&1; echo "exit $?"; } |
        sed -E "s/\b$running\b/R/g; s/\b${array}(\b|_)/A\1/g; s/\b$failed\b/F/g; s/\b$waiting\b/W/g; s#$PWD#.#g" |
        sed -E '/^ *([RAFW][_. ]|JOBID|JobID)/ { s/^ *//; s/ +/ /g }; s/^-{12,}/-/'
}

printf '#!/bin/sh\nsleep 600\n' >a-long-name.sh
running=$(submit --nodes=2 --gres=gpu:2 --time=90 --comment=hello a-long-name.sh)
array=$(submit --array=1-5,9%1 --gres=gpu:1 a-long-name.sh)
failed=$(submit --gres=gpu:1 --wrap='exit 3')
waiting=$(submit --gres=gpu:1 --dependency="afterok:$running" --time=2-0 --wrap=true)
await "$running" RUNNING
await "$array" RUNNING
await "$array" PENDING
await "$failed" FAILED

show squeue --states=PD
show squeue --array -j "$array" -t pending
show squeue -j "${array}_3"
show squeue --start -j "$waiting"
show squeue -t all -o '%i|%a|%b|%D|%f|%F|%j|%k|%K|%l|%m|%o|%P|%q|%r|%t|%T|%u|%v|%Z'
show squeue -j "$running" -O 'name:5,state:.10,partition,stdout:|,numtasks:|,restartcnt'
show squeue -h -n wrap -t all -S -i -o 'x %5t %.3j'
show squeue -j "$failed"
show squeue -j 999
show squeue -j x
show sacct -j "$failed"
show sacct -Xb -j "$running"
show sacct -Xp -j "$array" -o JobID,JobName,State
show sacct -j "$running" -o jobname,state%-5,user%12,nnodes,timelimit,timelimitraw,reqmem,end
show sacct -nP -j "$failed.batch" -o jobid,exit
show sacct -j "$failed.0" --format=Reason --noheader
show sacct -j 999
show scontrol update JobId="$waiting" TimeLimit=1:30:00
show scontrol update JobId="$waiting" TimeLimit=-30
show scontrol hold "$waiting"
show squeue -h -j "$waiting" -o '%l %L %r'
show scontrol release "$waiting"
show sh -c "scontrol show job $running | grep -oE '\b(JobState|Restarts|TimeLimit|NumNodes|Command|WorkDir|StdOut)=\S*'"
show scontrol show job 999
show scontrol requeue 999
show scontrol show hostlist n1,n2,n3,a,n09,n10,n5
show scontrol show hostnames 'n[08-10]'
show sinfo -p none
show sinfo -p none -N
show sinfo -p none -s
show scancel
show scancel "$failed"
show scancel --quiet 999
show scancel --signal=USR1 "$failed"
show scancel "${array}_[3-4]"
show squeue -h -j "$array" -o '%i %t'
show sbatch /dev/null
show sbatch --wrap=true argument
show sbatch --quiet --wait --gres=gpu:1 --wrap='exit 4'
show scancel --me
