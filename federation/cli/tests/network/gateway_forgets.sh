# A user behind a gateway follows a log. The gateway drops its mapping, and assigns another port.
. "$CASES/prelude.sh"
world; fw rb 'add table ip n; add chain ip n p { type nat hook postrouting priority 100; }; add rule ip n p oifname wan masquerade random'
site g 10.2.0.2:7201; agent g g1 8
job log 4 'for i in $(seq 14); do echo $i; sleep 1; done'; patiently g job run log.yaml >/dev/null 2>&1
on b federation --context giga job logs -f log 2>/dev/null | while read -r l; do echo "$l $(date +%s)"; done >lines & L=$!
eventually grep -q "^3 " lines; ip netns exec $N-rb conntrack -F >/dev/null 2>&1; wait $L
# A connection that did not move to the new port would be silent until its idle timeout of 10 s.
awk '{ if (NR > 1 && $2 - p > m) m = $2 - p; p = $2 } END { print NR " lines, " (m < 10 ? "no idle timeout" : "silent for " m " s") }' lines
