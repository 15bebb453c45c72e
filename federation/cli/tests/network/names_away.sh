# No name server responds for longer than a loan's term. Established connections stay up, and
# restarted processes use the addresses that worked last.
. "$CASES/prelude.sh"
world; names '10.1.0.2 berlin.example' '10.2.0.2 giga.example'
site b 0.0.0.0:7101 --advertise berlin.example:7101 --loan-term 20s; site g 0.0.0.0:7201 --advertise giga.example:7201 --loan-term 20s; G=$SERVED
agent b b1 2; B=$LAST; agent g g1 8; joined >/dev/null 2>&1; linked
job long 4 'sleep 300'; patiently b job run long.yaml >/dev/null 2>&1
runs() { f b job ls --no-headers | grep -q 'long *running'; }
eventually runs; names; sleep 22
kill $G $B; wait $G $B 2>/dev/null; serve g giga; bg b b1.log gpu-agent run --dir "$D/b1" --declare b200:2 --address b1; sleep 8
eventually is_linked giga; eventually is_ready b b1; echo "b1 is started again: $(f b node ls --no-headers | awk '{print $2}')"
echo "giga: $(state giga); the job: $(f b job ls --no-headers | awk '{print $3 ", attempt " $7}')"
