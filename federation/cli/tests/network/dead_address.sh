# The first address of giga's host name belongs to a machine that is off.
. "$CASES/prelude.sh"
world; names '10.2.0.99 giga.example' '10.2.0.2 giga.example'
site b 10.1.0.2:7101; site g 0.0.0.0:7201 --advertise giga.example:7201
agent b b1 2; agent g g1 8
f g invite >invitation 2>/dev/null; f b join - <invitation >/dev/null 2>&1; echo "join by the name: rc=$?"
linked; spill one
