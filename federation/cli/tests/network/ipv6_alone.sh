# An IPv6-only machine. The agent is started without any option for that.
. "$CASES/prelude.sh"
world; for h in b rb rg g; do net $h -4 addr flush scope global; done
site b '[fd00:1::2]:7101'; agent b b1 2; f b node ls --no-headers | awk '{print $1, $2}'
