# Sourced by each case: site berlin on host b and site giga on host g, each behind a gateway of its own.
#
#   b 10.1.0.2, fd00:1::2 -- rb 203.0.113.1, fd00:f::1 == wan == rg 203.0.113.2, fd00:f::2 -- g 10.2.0.2, fd00:2::2
#
# All of it lies in network namespaces of this process, and is gone at the end.
export PATH=${SPILLWAY_BIN:?where federation and gpu-agent are}:$PATH
D=$(mktemp -d "${TMPDIR:-/tmp}/spillway-net.XXXXXX"); cd "$D" || exit 1; export SPILLWAY_CONFIG=$D/config.toml
export SPILLWAY_ELECTION_TIMEOUT=750ms
N=swt$$; HOSTS=
finish() {
  exec 2>/dev/null
  for h in $HOSTS; do for p in $(ip netns pids "$N-$h"); do kill -9 "$p"; done; done
  wait; for h in $HOSTS; do ip netns del "$N-$h"; done; rm -rf "$D"; }
trap finish EXIT
net() { local h=$1; shift; ip -n "$N-$h" "$@"; }
fw() { local h=$1; shift; ip netns exec "$N-$h" nft "$@"; }
host() { local h; for h; do ip netns add "$N-$h"; HOSTS="$HOSTS $h"; net "$h" link set lo up; echo '127.0.0.1 localhost' >"hosts.$h"
  ip netns exec "$N-$h" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding; echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad'; done; }
cable() { net "$1" link add "$2" type veth peer name "$4" netns "$N-$3"; net "$1" link set "$2" up; net "$3" link set "$4" up; }
addr() { local h=$1 d=$2 a; shift 2; for a; do case $a in *:*) net "$h" addr add "$a" dev "$d" nodad;; *) net "$h" addr add "$a" dev "$d";; esac; done; }
# Programs on a host see its own file of names, and no name server unless a case writes one.
: >resolv.conf; IN='mount --bind "$0" /etc/hosts; mount --bind "${0%/*}/resolv.conf" /etc/resolv.conf; exec "$@"'
on() { local h=$1; shift; ip netns exec "$N-$h" sh -c "$IN" "$D/hosts.$h" "$@"; }
bg() { local h=$1 log=$2; shift 2; ip netns exec "$N-$h" sh -c "$IN" "$D/hosts.$h" "$@" >>"$log" 2>&1 & LAST=$!; }
# world [slow DELAY_MS BITS_PER_SECOND]
world() {
  host b rb rg g; cable b eth0 rb lan; cable g eth0 rg lan
  if [ "$1" = slow ]; then
    python3 "$CASES/wire.py" "$N-rb" "$N-rg" "$2" "$3" >wire.log 2>&1 &
    eventually net rb link set wan up; eventually net rg link set wan up
  else cable rb wan rg wan; fi
  addr b eth0 10.1.0.2/24 fd00:1::2/64; addr rb lan 10.1.0.1/24 fd00:1::1/64; addr rb wan 203.0.113.1/24 fd00:f::1/64
  addr g eth0 10.2.0.2/24 fd00:2::2/64; addr rg lan 10.2.0.1/24 fd00:2::1/64; addr rg wan 203.0.113.2/24 fd00:f::2/64
  net b route add default via 10.1.0.1; net b route add default via fd00:1::1
  net g route add default via 10.2.0.1; net g route add default via fd00:2::1
  net rb route add 10.2.0.0/24 via 203.0.113.2; net rb route add fd00:2::/64 via fd00:f::2
  net rg route add 10.1.0.0/24 via 203.0.113.1; net rg route add fd00:1::/64 via fd00:f::1; }
f() { local h=$1 s; shift; case $h in b*) s=berlin;; g*) s=giga;; esac; on "$h" federation --context $s "$@"; }
serve() { bg "$1" "$2.log" federation serve --dir "$D/$2"; }
# The limit of every wait, in seconds: enough for a busy machine.
PATIENCE=120
# eventually COMMAND...: waits until it succeeds. After one timeout the case has failed, so later waits are short.
eventually() { local begun=$SECONDS end=$((SECONDS + PATIENCE)); until "$@" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || { PATIENCE=5; return 1; }
  if ((SECONDS - begun < 2)); then sleep 0.2; else sleep 1; fi; done; }
# Like f, for commands that must succeed however long an election takes.
patiently() { f "$1" --timeout "${PATIENCE}s" "${@:2}"; }
answers() { f "$1" --timeout 2s site ls; }
# site HOST LISTEN [ARGUMENT...]: founds berlin on b, giga on g
site() { local h=$1 s l=; shift; case $h in b*) s=berlin;; g*) s=giga; l='--lend all=64';; esac
  on "$h" federation init --site $s --trust declared --run-as agent --dir "$D/$s" $l --suspect-peer-after 6s --listen "$@" >$s.init 2>&1 || cat $s.init
  serve "$h" $s; SERVED=$LAST; eventually answers "$h" || cat $s.log; }
is_ready() { f "$1" node ls --no-headers 2>/dev/null | grep -q "^$2 *ready"; }
# agent HOST NODE GPUS [ARGUMENT...]
agent() { local h=$1 n=$2 c=$3; shift 3; patiently "$h" node enroll "$n" >"token.$n" 2>/dev/null
  bg "$h" "$n.log" gpu-agent run --dir "$D/$n" --token-file "$D/token.$n" --declare "b200:$c" --address "$n" "$@"; eventually is_ready "$h" "$n"; }
joined() { f b invite 2>/dev/null >invitation; f g join - <invitation; }
job() { printf 'apiVersion: spillway/v1\nkind: Job\nmetadata: {name: %s}\nspec:\n  resources: {gpus: {count: %s}}\n  class: training\n  run:\n    command: |\n      %s\n' "$1" "$2" "$3" >"$1.yaml"; }
# spill NAME: a job of berlin that only giga has room for, and its output read in berlin
spill() { job "$1" 4 'echo ran at $SPILLWAY_SITE'; patiently b job run "$1.yaml" >"$1.out" 2>&1
  patiently b job wait "$1" >>"$1.out" 2>&1; echo "$1: rc=$? $(f b job logs "$1" 2>&1 | head -3)"; }
names() { local h; for h in b g; do { echo 127.0.0.1 localhost; printf '%s\n' "$@"; } >"hosts.$h"; done; }
# state SITE: of a peer, as the other site sees it
state() { local h=b; [ "$1" = berlin ] && h=g; f $h site ls 2>/dev/null | awk -v s="$1" '$1 == s {print $2}'; }
is_linked() { [ "$(state "$1")" = connected ]; }
linked() { eventually is_linked giga; eventually is_linked berlin; echo "giga: $(state giga), berlin: $(state berlin)"; }
known() { f "$1" site ls --no-headers 2>/dev/null | awk -v s="$2" '$1 == s {print $NF}'; }
is_known() { [ "$(known "$1" "$2")" = "$3" ]; }
masquerade() { fw "$1" 'add table ip n; add chain ip n p { type nat hook postrouting priority 100; }; add rule ip n p oifname wan masquerade random
add chain ip n f { type filter hook forward priority 0; }; add rule ip n f iifname wan ct state new drop'; }
no_udp() { fw rb 'add table inet t; add chain inet t f { type filter hook forward priority 0; }'; fw rb "add rule inet t f $1 meta l4proto udp drop"; }
