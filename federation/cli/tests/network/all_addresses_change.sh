# All controllers of both sites change their addresses in turn, while a local and a spilled job run.
. "$CASES/prelude.sh"
world; site b 10.1.0.2:7101; C1=$SERVED; site g 10.2.0.2:7201; G1=$SERVED; agent b b1 2; agent g g1 8; joined >/dev/null 2>&1; linked
for c in 2 3; do patiently g controller add --listen 10.2.0.2:720$c --dir "$D/g$c" >/dev/null 2>&1; serve g g$c; eval "G$c=$LAST"; done
for c in 2 3; do patiently b controller add --listen 10.1.0.2:710$c --dir "$D/b$c" >/dev/null 2>&1; serve b b$c; eval "C$c=$LAST"; done
vote() { [ "$(f $1 controller ls -o json | grep -c '"voter": true')" = 3 ]; }
eventually vote g; eventually vote b
job long 4 'sleep 300'; patiently b job run long.yaml >/dev/null 2>&1
job home 2 'sleep 300'; patiently b job run home.yaml >/dev/null 2>&1
runs() { [ "$(f b job ls --no-headers | grep -c running)" = 2 ]; }
eventually runs
move() { # host, directory, process, old, new
  kill $3; wait $3 2>/dev/null; sed -i "s/$4/$5/g" $2/controller.toml config.toml; serve $1 $2
  is_back() { f $1 controller ls --no-headers | grep -q "$4 .*ready"; }; eventually is_back $1 $2 $3 $5 || echo "$2 is not back"; }
move g giga $G1 10.2.0.2:7201 10.2.0.2:7211; move b berlin $C1 10.1.0.2:7101 10.1.0.2:7111
move g g2 $G2 10.2.0.2:7202 10.2.0.2:7212; move b b2 $C2 10.1.0.2:7102 10.1.0.2:7112
move g g3 $G3 10.2.0.2:7203 10.2.0.2:7213; move b b3 $C3 10.1.0.2:7103 10.1.0.2:7113
eventually is_known b giga 10.2.0.2:7211,10.2.0.2:7212,10.2.0.2:7213; echo "as berlin knows it: $(known b giga)"
eventually is_known g berlin 10.1.0.2:7111,10.1.0.2:7112,10.1.0.2:7113; echo "as giga knows it: $(known g berlin)"
linked; f b job ls --no-headers | awk '{print $2, $3 ", attempt " $7}'; is_ready g g1 && echo "g1 ready"
