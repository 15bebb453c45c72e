#!/usr/bin/env bash
# A part of on-gpu.sh: starts a site on the loopback interface, and runs an all-reduce on two GPUs in an isolated job.
# The last line says what happened. Exits with 3 if something that the job needs is missing.
#
#   on-gpu-all-reduce.sh AGENT DIR BACKEND     DIR is a folder for the site; BACKEND is `nccl`, or `gloo` on the emulator
set -euo pipefail
readonly agent=$1 directory=$2 backend=$3
federation="$(dirname "$agent")/federation"
python="$(command -v "${PYTHON:-python3}" || true)"
readonly federation python
export SPILLWAY_CONFIG=$directory/config.toml
unset SPILLWAY_CONTEXT

skip() {
    echo "it needs $1"
    exit 3
}

stop_daemons() {
    [[ -z ${agent_pid:-} ]] || { kill -INT "$agent_pid" && wait "$agent_pid"; } || true
    [[ -z ${controller_pid:-} ]] || { kill "$controller_pid" && wait "$controller_pid"; } || true
}
trap stop_daemons EXIT
trap 'exit 1' INT TERM

[[ $(id -u) == 0 ]] || skip root
[[ -x $federation ]] || skip "\`federation\` beside the agent"
(($("$agent" inventory -o json | grep -c '"index"') >= 2)) || skip "two GPUs"
"${python:-false}" -c 'import importlib.util; assert importlib.util.find_spec("torch")' 2>/dev/null || skip PyTorch

"$federation" init --site on-gpu --trust declared --no-store --listen "127.0.0.1:${PORT:-7191}" --dir "$directory/site" >/dev/null
"$federation" serve --dir "$directory/site" 2>"$directory/site.log" &
controller_pid=$!
"$federation" --timeout 1m node enroll node >"$directory/token"
"$agent" run --dir "$directory/node" --token-file "$directory/token" --address 127.0.0.1 --listen 127.0.0.1:0 \
    --burn-in-seconds 0 2>"$directory/node.log" &
agent_pid=$!
until "$federation" node ls | grep -q ' ready '; do
    kill -0 "$agent_pid" 2>/dev/null || { tail -n 3 "$directory/node.log" && exit 1; }
    sleep 1
done

cat >"$directory/all_reduce.py" <<END
#!$python
import os, torch, torch.distributed as dist
device = torch.device("cuda", int(os.environ["LOCAL_RANK"])) if "$backend" == "nccl" else torch.device("cpu")
dist.init_process_group("$backend")
values = torch.full((1 << 24,), dist.get_rank() + 1.0, device=device)
dist.all_reduce(values)
assert (values == 3).all()
dist.destroy_process_group()
END
"$federation" job run --gpus 2 --tasks-per-node 2 --retries 0 --env NCCL_DEBUG=WARN --follow "$directory/all_reduce.py"
echo "two ranks have summed 64 MiB with $backend"
