# shellcheck shell=sh
# The command of a notebook's job. It prepares the folder, and becomes $NOTEBOOK_COMMAND.
cd "$SPILLWAY_ATTEMPT_DIR" || exit
work=$PWD
mkdir -p notebook .jupyter-server || exit
chmod 700 .jupyter-server
printf '%s' "$NOTEBOOK_CONFIG" >.jupyter-server/jupyter_server_config.py || exit
unset NOTEBOOK_CONFIG NOTEBOOK_LAUNCHER

if [ -f notebook/.spillway-links ]; then
    while IFS= read -r link && IFS= read -r target; do
        [ -L "$link" ] || [ -e "$link" ] || ln -s -- "$target" "$link"
    done <notebook/.spillway-links
    rm notebook/.spillway-links
fi

# The folder is the home, so settings and `pip install --user` return with it. JupyterLab itself may
# be installed in the former home. Caches and the server's token stay outside the folder.
for package in "$HOME"/.local/lib/python*/site-packages/jupyter_server; do
    [ ! -d "$package" ] || export PYTHONUSERBASE="${PYTHONUSERBASE:-$HOME/.local}"
done
# A package in the folder must not break every later start. Kernels and terminals do get them.
[ -n "$PYTHONUSERBASE$PYTHONNOUSERSITE" ] || export PYTHONNOUSERSITE=server
export XDG_CACHE_HOME="${XDG_CACHE_HOME:-$HOME/.cache}"
export JUPYTER_RUNTIME_DIR="$work/.jupyter-server"
export JUPYTER_CONFIG_PATH="$work/.jupyter-server${JUPYTER_CONFIG_PATH:+:$JUPYTER_CONFIG_PATH}"
export HOME="$work/notebook"
export PATH="$PATH:${PYTHONUSERBASE:-$HOME/.local}/bin"
cd notebook || exit

eval "set -- $NOTEBOOK_COMMAND"
if ! program=$(command -v "$1") || [ ! -x "$program" ]; then
    echo "spillway: JupyterLab is missing: the notebook's image or node has no program '$1'." >&2
    echo "Choose an image that has it, or ask an operator for 'federation notebook set'." >&2
    exit 127
fi
# Terminals and `!pip` use the environment that has the program.
case $1 in /*) export PATH="${1%/*}:$PATH" ;; esac
# The kernels' libraries would take these for the variables of a launcher, and for a free port.
export NOTEBOOK_PORT="$MASTER_PORT"
unset MASTER_ADDR MASTER_PORT RANK LOCAL_RANK WORLD_SIZE LOCAL_WORLD_SIZE NODE_RANK GROUP_RANK
[ "$LLAMA_API_KEY" != "$SPILLWAY_ENDPOINT_SECRET" ] || unset LLAMA_API_KEY
[ "$VLLM_API_KEY" != "$SPILLWAY_ENDPOINT_SECRET" ] || unset VLLM_API_KEY
exec "$@"
